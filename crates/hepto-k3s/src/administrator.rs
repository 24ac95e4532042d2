//! The cluster's administrator, whose certificate lies on each master.

use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::api_request::{self, Credentials, Request};
use super::api_target::{self, Target};
use super::paths::{DATA, outside};

/// More than all services or nodes of a cluster at home, bytes.
const MOST: usize = 16 << 20;
/// For a question and its answer.
const WITHIN: Duration = Duration::from_secs(30);

/// The certificates, in the folder of a master, `<storage>/<node>`.
pub fn credentials(directory: &Path) -> Credentials {
    let data = outside(directory, DATA);
    api_target::credentials(&data.join("server/tls"), "client-admin")
}

/// What is sent along, if anything.
#[derive(Debug, Clone, Copy)]
pub enum Body<'a> {
    /// Nothing.
    None,
    /// A merge patch over what is there. With `metadata.resourceVersion` it is taken only if nobody else was first.
    Patch(&'a Value),
    /// A new object.
    New(&'a Value),
}

/// What the API server says.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Said<T> {
    /// The object, as it is now.
    Object(T),
    /// There is none.
    Absent,
    /// Somebody else was first.
    Conflict,
}

/// Asks the API server of a master, or lays a merge patch over what is there; `None` for what is not.
///
/// # Errors
/// A sentence: the API server cannot be asked, or refuses.
pub fn ask<T: DeserializeOwned>(
    target: &Target,
    method: &str,
    path: &str,
    patch: Option<&Value>,
) -> Result<Option<T>, String> {
    let body = patch.map_or(Body::None, Body::Patch);
    match ask_at(target.api(), &target.credentials(), method, path, body)? {
        Said::Object(object) => Ok(Some(object)),
        Said::Absent => Ok(None),
        Said::Conflict => Err(format!("{method} {path} is answered with 409")),
    }
}

/// All objects of one kind.
///
/// # Errors
/// As [`ask`].
pub fn list<T: DeserializeOwned>(target: &Target, path: &str) -> Result<Vec<T>, String> {
    let list: Option<List<T>> = ask(target, "GET", path, None)?;
    Ok(list.map_or_else(Vec::new, |list| list.items))
}

/// What we read of a `NodeList`, a `ServiceList` and their kin.
#[derive(Deserialize)]
struct List<T> {
    #[serde(default = "Vec::new")]
    items: Vec<T>,
}

/// As [`ask`], of any master's API server.
///
/// # Errors
/// A sentence: the API server cannot be asked, or refuses.
pub fn ask_at<T: DeserializeOwned>(
    address: SocketAddr,
    credentials: &Credentials,
    method: &str,
    path: &str,
    body: Body<'_>,
) -> Result<Said<T>, String> {
    let question = Request {
        method,
        path,
        body: match body {
            Body::None => None,
            Body::Patch(patch) => Some(("application/merge-patch+json", patch.to_string())),
            Body::New(object) => Some(("application/json", object.to_string())),
        },
        most: MOST,
        within: WITHIN,
        ..Request::default()
    };
    let answered = api_request::ask(address, &question, Some(credentials));
    let answer = answered.map_err(|error| error.to_string())?;
    match answer.status {
        200..300 => serde_json::from_str(&answer.body)
            .map(Said::Object)
            .map_err(|error| format!("{method} {path} is answered by something else: {error}")),
        404 => Ok(Said::Absent),
        409 => Ok(Said::Conflict),
        status => Err(format!("{method} {path} is answered with {status}")),
    }
}

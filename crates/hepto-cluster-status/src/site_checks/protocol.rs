//! The call in which a master has an ingress node request sites. Defaults are omitted, because
//! the call counts toward the checks' traffic.

use std::ops::Not;

use hepto_base::Seconds;
use hepto_rpc::{Request, access};
use serde::{Deserialize, Serialize};

/// The limit for one request, from connecting to the end of the response's headers.
pub const SITE_REQUEST_TIMEOUT: Seconds = Seconds(15);

/// The node rejects it while its ingress controller does not work.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct CheckSites {
    /// The node starts with the first.
    pub sites: Vec<SiteRequest>,
}

/// In the order of the requests; `None` for one that the node had no time for.
pub type SiteResults = Vec<Option<SiteResult>>;

impl Request for CheckSites {
    const RULE: access::Rule = access::SITE_CHECK;
    type Response = SiteResults;
}

/// A request for one site.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SiteRequest {
    /// The host name.
    pub host: String,
    /// The path, without its leading slash.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub path: String,
    /// No route of this host has TLS settings. hepto-node's Traefik uses HTTPS anyway.
    #[serde(skip_serializing_if = "Not::not")]
    pub plain: bool,
    /// Whether to send GET. HEAD transfers no page, but misses an error in rendering it.
    #[serde(skip_serializing_if = "Not::not")]
    pub get: bool,
    /// Changes with the site's routes and endpoints.
    pub revision: u32,
    /// A younger result for this revision is reused, so that several masters share one request.
    pub max_age_s: Seconds,
}

/// The result of a request.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SiteResult {
    /// `None` if the site is up.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub failure: Option<SiteFailure>,
    /// Set if the result was reused.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub age_s: Option<Seconds>,
}

/// What a visitor gets instead of the site.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", tag = "kind")]
pub enum SiteFailure {
    /// A 5xx response.
    ServerError {
        /// The status code.
        status: u16,
    },
    /// No response within [`SITE_REQUEST_TIMEOUT`].
    Timeout,
    /// The 404 with which Traefik responds if no router matches.
    NotAccepted,
    /// A certificate for another name.
    CertificateName,
    /// A certificate that has expired or is not valid yet.
    CertificateDates,
    /// Any other certificate that does not verify.
    CertificateUntrusted,
    /// A closed connection, an invalid response, or a failure that only a later release knows.
    #[serde(other)]
    NoResponse,
}

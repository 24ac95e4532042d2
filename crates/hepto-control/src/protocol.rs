//! The protocol of the control socket. It is versioned, with one JSON object per line in each
//! direction.
//!
//! A request and a response are each encoded as `NAME` or `{NAME: BODY}`. Every feature defines its
//! own, as a [`Request`] or as the body of a [`ServiceMessage`].

use std::collections::BTreeMap;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize, Serializer};
use serde_json::Value;

/// File name of the socket in the run directory.
pub const SOCKET: &str = "control.sock";
/// Protocol version, sent with every request and response.
const VERSION: u32 = 1;
/// How serde's error for an unknown request starts. The commands of all releases test for it.
pub const UNKNOWN_REQUEST: &str = "unknown variant";

/// The requests of one feature. No two features may use the same name for a request.
pub trait Request: Serialize + DeserializeOwned {
    /// What the node sends unless it sends a [`Rejection`].
    type Response: DeserializeOwned;
}

/// The responses that any request can receive.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Rejection {
    /// The node is stopping. This also confirms a request to stop.
    Stopping,
    /// The request cannot be executed. The reason includes its code.
    Refused(String),
    /// The request could not be parsed.
    Error(String),
}

/// A command for a service, or its response.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(try_from = "BTreeMap<String, Value>")]
pub struct ServiceMessage {
    /// The service's name.
    pub name: String,
    /// Only the service and its command know its type.
    pub body: Value,
}

impl Request for ServiceMessage {
    type Response = ServiceMessage;
}

impl TryFrom<BTreeMap<String, Value>> for ServiceMessage {
    type Error = &'static str;

    fn try_from(mut map: BTreeMap<String, Value>) -> Result<Self, Self::Error> {
        match map.pop_first() {
            Some((name, body)) if map.is_empty() => Ok(ServiceMessage { name, body }),
            _ => Err("expected one key"),
        }
    }
}

impl Serialize for ServiceMessage {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map([(&self.name, &self.body)])
    }
}

#[derive(Serialize, Deserialize)]
struct RequestEnvelope<R> {
    version: u32,
    request: R,
}

#[derive(Serialize, Deserialize)]
struct ResponseEnvelope<R> {
    version: u32,
    #[serde(rename = "answer")]
    response: R,
}

/// Why a request cannot be parsed. Its text is sent in [`Rejection::Error`].
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum RequestError {
    /// The request has another protocol version.
    #[error("this node speaks version {VERSION}, not {0}")]
    Version(u32),
    /// The request is malformed or unknown; contains the JSON parser's message.
    #[error("the request cannot be read: {0}")]
    Malformed(String),
}

impl RequestError {
    /// The error for a name that no feature of this node handles.
    pub fn unknown(name: &str) -> RequestError {
        RequestError::Malformed(format!("{UNKNOWN_REQUEST} `{name}`"))
    }

    /// Whether the request's name was not recognized.
    pub fn is_unknown(&self) -> bool {
        matches!(self, RequestError::Malformed(reason) if reason.starts_with(UNKNOWN_REQUEST))
    }
}

/// Returns the line for a request.
pub fn encode_request(request: &impl Request) -> serde_json::Result<String> {
    let envelope = RequestEnvelope {
        version: VERSION,
        request,
    };
    Ok(serde_json::to_string(&envelope)? + "\n")
}

/// Parses the line of a request.
///
/// # Errors
/// If the line is malformed, has another version, or contains no `R`.
pub fn decode_request<R: DeserializeOwned>(line: &[u8]) -> Result<R, RequestError> {
    let envelope: RequestEnvelope<R> =
        serde_json::from_slice(line).map_err(|error| RequestError::Malformed(error.to_string()))?;
    if envelope.version != VERSION {
        return Err(RequestError::Version(envelope.version));
    }
    Ok(envelope.request)
}

/// Returns the line for a response.
pub fn encode_response(response: &impl Serialize) -> serde_json::Result<String> {
    let envelope = ResponseEnvelope {
        version: VERSION,
        response,
    };
    Ok(serde_json::to_string(&envelope)? + "\n")
}

/// Parses the line of a response.
pub fn decode_response<R: DeserializeOwned>(line: &str) -> serde_json::Result<R> {
    let envelope: ResponseEnvelope<R> = serde_json::from_str(line)?;
    Ok(envelope.response)
}

//! Combines the control requests and responses that the features define.

use std::fmt::Display;

use hepto_control::{
    LifecycleRequest, LifecycleResponse, Rejection, RequestError, ServiceMessage, decode_request,
};
use hepto_diagnostic::Diagnostic;
use hepto_master_snapshot::MasterSnapshot;
use hepto_master_snapshot::control::{SnapshotRequest, SnapshotResponse};
use hepto_membership::requests::{MembershipRequest, MembershipResponse};
use hepto_status::requests::{StatusRequest, StatusResponse};
use serde::Serialize;

/// Any request from a command.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(untagged)]
pub enum Request {
    /// Stops or restarts the node or its k3s.
    Lifecycle(LifecycleRequest),
    /// Returns a report.
    Status(StatusRequest),
    /// Reads or changes the membership.
    Membership(MembershipRequest),
    /// Creates a master snapshot.
    Snapshot(SnapshotRequest),
    /// Any other name selects a service, so a service adds commands without a change here.
    Service(ServiceMessage),
}

/// The response to a [`Request`].
#[derive(Debug, Serialize)]
#[serde(untagged)]
pub enum Response {
    /// Response to `Lifecycle`.
    Lifecycle(LifecycleResponse),
    /// Response to `Status`.
    Status(StatusResponse),
    /// Response to `Membership`.
    Membership(MembershipResponse),
    /// Response to `Snapshot`.
    Snapshot(SnapshotResponse),
    /// Response to `Service`.
    Service(ServiceMessage),
    /// Response to any request.
    Rejected(Rejection),
}

impl Response {
    /// The response to a request that cannot be executed.
    pub fn refused(reason: impl Display) -> Response {
        Response::Rejected(Rejection::Refused(reason.to_string()))
    }

    /// The response to a command for a service that this node does not run.
    pub fn unknown_service(name: &str) -> Response {
        Response::Rejected(Rejection::Error(RequestError::unknown(name).to_string()))
    }
}

impl From<Result<MasterSnapshot, Diagnostic>> for Response {
    fn from(result: Result<MasterSnapshot, Diagnostic>) -> Self {
        match result {
            Ok(snapshot) => Response::Snapshot(SnapshotResponse::Snapshot(snapshot)),
            Err(error) => Response::refused(error),
        }
    }
}

/// Parses one line of the protocol.
///
/// # Errors
/// If the line is malformed or has another version.
pub fn parse_request(line: &[u8]) -> Result<Request, RequestError> {
    if let Some(request) = decode_if_known(line)? {
        return Ok(Request::Lifecycle(request));
    }
    if let Some(request) = decode_if_known(line)? {
        return Ok(Request::Status(request));
    }
    if let Some(request) = decode_if_known(line)? {
        return Ok(Request::Membership(request));
    }
    if let Some(request) = decode_if_known(line)? {
        return Ok(Request::Snapshot(request));
    }
    // A command for a service always has a body.
    if let Ok(name) = decode_request::<String>(line) {
        return Err(RequestError::unknown(&name));
    }
    decode_request(line).map(Request::Service)
}

/// Returns `None` if `R` has no request with the line's name.
fn decode_if_known<R: hepto_control::Request>(line: &[u8]) -> Result<Option<R>, RequestError> {
    match decode_request(line) {
        Ok(request) => Ok(Some(request)),
        Err(error) if error.is_unknown() => Ok(None),
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use hepto_base::Timestamp;
    use hepto_control::encode_response;
    use serde_json::{Value, json};

    use super::*;

    fn parse(request: &Value) -> Result<Request, RequestError> {
        parse_request(
            json!({ "version": 1, "request": request })
                .to_string()
                .as_bytes(),
        )
    }

    #[test]
    fn unknown_name_is_for_a_service_and_keeps_its_encoding() {
        let sent = json!({ "notify": { "test": true } });
        let request = parse(&sent).unwrap();
        assert!(matches!(&request, Request::Service(message) if message.name == "notify"));
        assert_eq!(json!(request), sent);
    }

    #[test]
    fn malformed_request_is_not_for_a_service() {
        for sent in [
            json!({ "statements": 1 }),
            json!({ "a": 1, "b": 2 }),
            json!("later"),
        ] {
            assert!(
                matches!(parse(&sent), Err(RequestError::Malformed(_))),
                "{sent}"
            );
        }
    }

    #[test]
    fn released_requests_keep_their_encoding() {
        let names = [
            "status",
            "summarize",
            "clusterstatus",
            "peers",
            "stop",
            "pause",
            "resume",
            "snapshot",
            "recover",
            "reload",
            "nodes",
        ];
        let statements = json!({ "statements": ["AA=="] });
        for sent in names.map(Value::from).into_iter().chain([statements]) {
            let request = parse(&sent).unwrap();
            assert!(!matches!(request, Request::Service(_)), "{sent}");
            assert_eq!(json!(request), sent);
        }
    }

    #[test]
    fn request_of_a_later_release_is_reported_as_unknown() {
        assert!(parse(&json!("later")).unwrap_err().is_unknown());
        let other_version = parse_request(br#"{"version":2,"request":"nodes"}"#);
        assert_eq!(other_version, Err(RequestError::Version(2)));
    }

    #[test]
    fn released_responses_keep_their_encoding() {
        let snapshot = MasterSnapshot {
            name: "a".into(),
            made: Timestamp(1),
            size: 2,
        };
        let not_stored = MembershipResponse::NotStored {
            what: "a".into(),
            fix: "b".into(),
        };
        for (response, expected) in [
            (Response::Rejected(Rejection::Stopping), r#""stopping""#),
            (Response::refused("a"), r#"{"refused":"a"}"#),
            (
                Response::unknown_service("a"),
                r#"{"error":"the request cannot be read: unknown variant `a`"}"#,
            ),
            (
                Response::Lifecycle(LifecycleResponse::Paused),
                r#""paused""#,
            ),
            (
                Response::Lifecycle(LifecycleResponse::Resumed),
                r#""resumed""#,
            ),
            (
                Response::Lifecycle(LifecycleResponse::Recovering),
                r#""recovers""#,
            ),
            (
                Response::Status(StatusResponse::Peers(Vec::new())),
                r#"{"peers":[]}"#,
            ),
            (
                Response::Membership(MembershipResponse::Stored(1)),
                r#"{"held":1}"#,
            ),
            (
                Response::Membership(not_stored),
                r#"{"notstored":{"what":"a","fix":"b"}}"#,
            ),
            (
                Response::Snapshot(SnapshotResponse::Snapshot(snapshot)),
                r#"{"snapshot":{"name":"a","made":1,"size":2}}"#,
            ),
        ] {
            let line = encode_response(&response).unwrap();
            assert_eq!(line, format!("{{\"version\":1,\"answer\":{expected}}}\n"));
        }
    }
}

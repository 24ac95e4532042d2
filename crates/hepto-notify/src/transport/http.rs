//! One HTTP request to a target.

use std::time::SystemTime;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use hepto_http::client::{self, Resolver};
use serde_json::Value;
use ureq::http::Request;

use super::response::Response;
use super::{IO_TIMEOUT, roots, timeout};
use crate::core::Failure;
use crate::endpoint::Endpoint;

/// Several services return the message, escaped as JSON.
const MAX_RESPONSE_BYTES: u64 = 64 << 10;

/// Sends a string as plain text, and an object as JSON. Fails if the response reports a failure.
pub fn request(
    endpoint: &Endpoint,
    method: &str,
    url: &str,
    body: &Value,
) -> Result<Response, Failure> {
    let config = client::verified(roots()?).https_only(endpoint.is_encrypted);
    let agent = client::agent(
        config.timeout_global(Some(IO_TIMEOUT)).build(),
        Resolver::Dns,
    );
    let mut request = Request::builder().method(method).uri(url);
    let mut secrets: Vec<_> = url
        .splitn(4, '/')
        .nth(3)
        .map(String::from)
        .into_iter()
        .collect();
    if let Some((name, password)) = &endpoint.credentials {
        let basic = |password| format!("Basic {}", STANDARD.encode(format!("{name}:{password}")));
        let authorization = password.as_ref().map_or(format!("Bearer {name}"), basic);
        request = request.header("authorization", &authorization);
        secrets.push(authorization);
        secrets.extend(password.clone());
    }
    let send = || match body {
        Value::Null => agent.run(request.body(())?),
        Value::String(text) => agent.run(request.body(text.clone())?),
        json => agent.run(
            request
                .header("content-type", "application/json")
                .body(json.to_string())?,
        ),
    };
    let mut response = send().map_err(convert_error)?;
    let body = client::read_text(response.body_mut(), MAX_RESPONSE_BYTES).unwrap_or_default();
    let header = response.headers().get("retry-after");
    let retry_after =
        header.and_then(|value| client::parse_retry_after(value.to_str().ok()?, SystemTime::now()));
    let response = Response {
        status: response.status(),
        retry_after,
        json: serde_json::from_str(&body).unwrap_or_default(),
        body,
    };
    response.failure(&secrets).map_or(Ok(response), Err)
}

/// Keeps only the messages that cannot contain the URL.
fn convert_error(error: ureq::Error) -> Failure {
    match error {
        ureq::Error::Timeout(_) => timeout(),
        ureq::Error::Io(error) => Failure::new(error),
        ureq::Error::Rustls(_) | ureq::Error::HostNotFound | ureq::Error::ConnectionFailed => {
            Failure::new(error)
        }
        _ => Failure::new("invalid HTTP request or response"),
    }
}

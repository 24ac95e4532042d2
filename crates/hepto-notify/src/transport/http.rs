//! ntfy, Matrix, webhooks and heartbeats.

use std::time::SystemTime;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use hepto_http::client::{self, Resolver};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::{Value, json};
use ureq::http::Request;

use super::{IO_TIMEOUT, roots, timeout, unique_id};
use crate::core::Failure;
use crate::endpoint::Endpoint;
use crate::message::Message;

const MAX_RESPONSE_BYTES: u64 = 4096;

pub fn heartbeat(endpoint: &Endpoint, url: &str) -> Result<(), Failure> {
    request(endpoint, "GET", url, &Value::Null).map(drop)
}

pub fn ntfy(endpoint: &Endpoint, url: &str, message: &Message) -> Result<(), Failure> {
    let separator = if url.contains('?') { '&' } else { '?' };
    let url = format!("{url}{separator}title={}", encode(&message.title));
    request(endpoint, "POST", &url, &json!(message.body)).map(drop)
}

/// Gotify reads `title` and `message` as plain text. Slack and Mattermost read `text` as markup,
/// in which `<!channel>` is a mention.
pub fn webhook(endpoint: &Endpoint, url: &str, message: &Message) -> Result<(), Failure> {
    let Message { title, body } = message;
    let text = format!("{title}\n\n{body}")
        .replace('`', "'")
        .replace('<', "‹")
        .replace('>', "›");
    let body = json!({"title": title, "message": body, "text": format!("```\n{text}\n```")});
    request(endpoint, "POST", url, &body).map(drop)
}

/// Joining resolves an alias and accepts an invitation. It changes nothing for a member.
pub fn matrix(
    endpoint: &Endpoint,
    server: &str,
    room: &str,
    message: &Message,
) -> Result<(), Failure> {
    let api = format!("{server}/_matrix/client/v3");
    let joined = request(
        endpoint,
        "POST",
        &format!("{api}/join/{}", encode(room)),
        &json!({}),
    )?;
    let room = joined["room_id"]
        .as_str()
        .ok_or_else(|| Failure::new("not a Matrix server"))?;
    let url = format!(
        "{api}/rooms/{}/send/m.room.message/{}",
        encode(room),
        unique_id()
    );
    let text = format!("{}\n\n{}", message.title, message.body);
    // An `m.notice` would notify nobody. With `m.mentions`, names in the body are not mentions.
    let event = json!({"msgtype": "m.text", "body": text, "m.mentions": {}});
    request(endpoint, "PUT", &url, &event).map(drop)
}

/// Sends a string as plain text, and an object as JSON. Returns the response if it is JSON.
fn request(endpoint: &Endpoint, method: &str, url: &str, body: &Value) -> Result<Value, Failure> {
    let config = client::verified(roots()?).https_only(endpoint.is_encrypted);
    let agent = client::agent(
        config.timeout_global(Some(IO_TIMEOUT)).build(),
        Resolver::Dns,
    );
    let mut request = Request::builder().method(method).uri(url);
    if let Some((name, password)) = &endpoint.credentials {
        let basic = |password| format!("Basic {}", STANDARD.encode(format!("{name}:{password}")));
        request = request.header(
            "authorization",
            password.as_ref().map_or(format!("Bearer {name}"), basic),
        );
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
    if response.status().is_success() {
        return Ok(serde_json::from_str(&body).unwrap_or_default());
    }
    let header = response.headers().get("retry-after");
    let retry_after =
        header.and_then(|value| client::parse_retry_after(value.to_str().ok()?, SystemTime::now()));
    // The body is not reported, because error pages often repeat the URL.
    Err(Failure {
        error: format!("HTTP {}", response.status()),
        retry_after: retry_after.unwrap_or(0),
    })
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

fn encode(text: &str) -> String {
    utf8_percent_encode(text, NON_ALPHANUMERIC).to_string()
}

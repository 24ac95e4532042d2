//! The requests to each HTTP service, and what proves that it has accepted a message.

use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::{Value, json};

use super::http::request;
use super::unique_id;
use crate::core::{Failure, Receipt};
use crate::endpoint::Endpoint;
use crate::message::Message;

/// Gotify's Android app makes a sound from 4, and shows a pop-up from 8.
const GOTIFY_PRIORITY: u8 = 8;
/// Discord allows 2,000 characters, including the fences of a code block.
const DISCORD_MAX_BYTES: usize = 1990;

pub fn heartbeat(endpoint: &Endpoint, url: &str) -> Result<Receipt, Failure> {
    let response = request(endpoint, "GET", url, &Value::Null)?;
    // Healthchecks responds so to an unknown UUID.
    if response.body.trim() == "OK (not found)" {
        return Err(Failure::rejection("the monitor has no check at this URL"));
    }
    Ok(Receipt::Complete)
}

pub fn ntfy(endpoint: &Endpoint, url: &str, message: &Message) -> Result<Receipt, Failure> {
    let url = with_parameter(url, &format!("title={}", encode(&message.title)));
    let response = request(endpoint, "POST", &url, &json!(message.body))?;
    confirm(is_ntfy(&response.json), "ntfy")
}

/// Gotify reads `title` and `message` as plain text. Slack and Mattermost read `text` as markup,
/// in which `<!channel>` is a mention.
pub fn webhook(endpoint: &Endpoint, url: &str, message: &Message) -> Result<Receipt, Failure> {
    let text = code_block(&full_text(message).replace('<', "‹").replace('>', "›"));
    let mut body = json!({"title": message.title, "message": message.body, "text": text});
    // For Mattermost, this field would have to be an object.
    let path = url.split('?').next().unwrap_or_default();
    if path.ends_with("/message") {
        body["priority"] = GOTIFY_PRIORITY.into();
    }
    if is_ntfy(&request(endpoint, "POST", url, &body)?.json) {
        let flaw = "the server is ntfy, which shows raw JSON; start the URL with ntfy+";
        return Ok(Receipt::Flawed(flaw.into()));
    }
    Ok(Receipt::Complete)
}

/// A long message becomes several.
pub fn discord(endpoint: &Endpoint, url: &str, message: &Message) -> Result<Receipt, Failure> {
    // Without it, Discord reports success before it has stored the message.
    let url = with_parameter(url, "wait=true");
    let text = full_text(message);
    let mut rest = &*text;
    while !rest.is_empty() {
        let mut end = rest.floor_char_boundary(DISCORD_MAX_BYTES);
        if end < rest.len() {
            end = rest[..end].rfind('\n').unwrap_or(end);
        }
        let body = json!({"content": code_block(&rest[..end]), "allowed_mentions": {"parse": []}});
        let response = request(endpoint, "POST", &url, &body)?;
        confirm(response.json["id"].is_string(), "Discord")?;
        rest = rest[end..].trim_start();
    }
    Ok(Receipt::Complete)
}

pub fn telegram(
    endpoint: &Endpoint,
    url: &str,
    parameters: &[(String, String)],
    message: &Message,
) -> Result<Receipt, Failure> {
    let mut body = json!({});
    // Without `parse_mode`, the text has no markup.
    for (key, value) in parameters.iter().filter(|(key, _)| key != "parse_mode") {
        body[key] = json!(value);
    }
    body["text"] = full_text(message).into();
    body["link_preview_options"] = json!({"is_disabled": true});
    let response = request(endpoint, "POST", url, &body)?;
    confirm(response.json["ok"] == true, "Telegram")
}

/// Joining resolves an alias and accepts an invitation. It changes nothing for a member.
pub fn matrix(
    endpoint: &Endpoint,
    server: &str,
    room: &str,
    message: &Message,
) -> Result<Receipt, Failure> {
    let api = format!("{server}/_matrix/client/v3");
    let url = format!("{api}/join/{}", encode(room));
    let joined = request(endpoint, "POST", &url, &json!({}))?.json;
    confirm(joined["room_id"].is_string(), "Matrix")?;
    let room = encode(joined["room_id"].as_str().unwrap_or_default());
    let url = format!("{api}/rooms/{room}/send/m.room.message/{}", unique_id());
    // An `m.notice` would notify nobody. With `m.mentions`, names in the body are not mentions.
    let event = json!({"msgtype": "m.text", "body": full_text(message), "m.mentions": {}});
    let response = request(endpoint, "PUT", &url, &event)?;
    confirm(response.json["event_id"].is_string(), "Matrix")
}

fn confirm(is_confirmed: bool, service: &str) -> Result<Receipt, Failure> {
    if !is_confirmed {
        return Err(Failure::rejection(format!(
            "the response does not come from {service}"
        )));
    }
    Ok(Receipt::Complete)
}

fn is_ntfy(response: &Value) -> bool {
    response["event"] == "message" && response["topic"].is_string()
}

fn full_text(message: &Message) -> String {
    format!("{}\n\n{}", message.title, message.body)
}

fn code_block(text: &str) -> String {
    format!("```\n{}\n```", text.replace('`', "'"))
}

fn with_parameter(url: &str, parameter: &str) -> String {
    let separator = if url.contains('?') { '&' } else { '?' };
    format!("{url}{separator}{parameter}")
}

fn encode(text: &str) -> String {
    utf8_percent_encode(text, NON_ALPHANUMERIC).to_string()
}

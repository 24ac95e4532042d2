//! Recognizes the HTTP responses that report a failure, and quotes them without secrets.

use std::time::Duration;

use percent_encoding::percent_decode_str;
use serde_json::Value;
use ureq::http::StatusCode;

use crate::core::Failure;

/// The fields in which Gotify, Telegram, Discord, Mattermost, ntfy, Matrix and Uptime Kuma explain an error.
const ERROR_FIELDS: [&str; 5] = ["errorDescription", "description", "message", "error", "msg"];
/// Words of the services' URLs that their errors use too.
const PUBLIC_WORDS: [&str; 9] = [
    "api", "chat", "id", "message", "room", "send", "token", "true", "webhooks",
];
/// A secret of this length is also hidden where it is part of a longer word.
const MIN_SUBSTRING_BYTES: usize = 4;

pub struct Response {
    pub status: StatusCode,
    /// The header, in seconds.
    pub retry_after: Option<Duration>,
    pub body: String,
    /// The body, or null.
    pub json: Value,
}

impl Response {
    /// Error pages often repeat the URL, so no word of the `secrets` is quoted.
    pub fn failure(&self, secrets: &[String]) -> Option<Failure> {
        let status = self.status;
        let is_refusal = self.json["ok"] == false || self.json["success"] == false;
        let detail = if status.is_redirection() {
            Some("redirects are not followed; use the final URL, without a login page".into())
        } else if status.is_success() && self.is_web_page() {
            Some("the response is a web page, such as a login page".into())
        } else if status.is_success() && !is_refusal {
            return None;
        } else {
            self.explanation().map(|text| redact(text, secrets))
        };
        let detail = detail.map_or(String::new(), |detail| format!(" ({detail})"));
        let mut failure = Failure::new(format!("HTTP {status}{detail}"));
        let in_body = [&self.json, &self.json["parameters"]].map(|json| &json["retry_after"]);
        let in_body = in_body.into_iter().find_map(Value::as_f64);
        let in_body = in_body.map(|seconds| Duration::from_secs(seconds.ceil() as u64));
        failure.retry_after = self.retry_after.or(in_body).unwrap_or_default();
        failure.is_rejection = !status.is_server_error() && !matches!(status.as_u16(), 408 | 429);
        Some(failure)
    }

    /// Some services declare a plain `ok` as HTML, so the content type says nothing.
    fn is_web_page(&self) -> bool {
        let body = self.body.trim_start_matches('\u{feff}').trim_start();
        let body = body.to_ascii_lowercase();
        body.starts_with('<') && (body.contains("<html") || body.contains("<!doctype html"))
    }

    fn explanation(&self) -> Option<&str> {
        if self.json.is_object() {
            return ERROR_FIELDS.iter().find_map(|key| self.json[key].as_str());
        }
        let line = self.body.trim().lines().next()?;
        (!line.starts_with('<')).then_some(line)
    }
}

fn redact(text: &str, secrets: &[String]) -> String {
    let is_separator = |character: char| !character.is_alphanumeric();
    let decoded = secrets
        .iter()
        .map(|text| percent_decode_str(text).decode_utf8_lossy());
    let all = secrets.join(" ") + " " + &decoded.collect::<Vec<_>>().join(" ");
    let all = all.to_lowercase();
    let words = all.split(is_separator);
    let words: Vec<_> = words
        .filter(|word| !word.is_empty() && !PUBLIC_WORDS.contains(word))
        .collect();
    let redact_word = |part: &str| {
        let word = part.trim_end_matches(is_separator);
        let lowercase = word.to_lowercase();
        let reveals = |secret: &&str| {
            lowercase == *secret
                || (secret.len() >= MIN_SUBSTRING_BYTES && lowercase.contains(secret))
        };
        match words.iter().any(reveals) {
            true => format!("…{}", &part[word.len()..]),
            false => part.to_owned(),
        }
    };
    text.split_inclusive(is_separator)
        .map(redact_word)
        .collect()
}

use base64::Engine;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::json;

use super::*;
use crate::{Provider, Settings};

const TOKENS: [&str; 5] = [
    "4pnk7u-NHvrEkFzrhFDRTjGFyX_S",
    r#"Zq/7+"k\x&<Wj>'é=%41 9Xv"#,
    "%%&&//\"\"++",
    "пароль-секрет",
    "q7",
];

fn redactor(token: &str) -> Redactor {
    let mut settings = Settings::example(Provider::Dyndns2);
    settings.username = Some("user".into());
    Redactor::new(&settings, token)
}

fn percent_encode(text: &str) -> String {
    utf8_percent_encode(text, NON_ALPHANUMERIC).to_string()
}

fn json_escape(text: &str) -> String {
    let quoted = json!(text).to_string();
    quoted[1..quoted.len() - 1].replace('/', "\\/")
}

fn escape_each(text: &str, escape: fn(u32) -> String) -> String {
    text.chars().map(u32::from).map(escape).collect()
}

fn encodings(token: &str) -> Vec<String> {
    let basic = STANDARD.encode(format!("user:{token}"));
    vec![
        token.to_owned(),
        token.to_uppercase(),
        percent_encode(token),
        percent_encode(token).to_lowercase().replace("%20", "+"),
        percent_encode(&percent_encode(token)),
        json_escape(token),
        json_escape(&json_escape(token)),
        escape_each(token, |code| format!("\\u{code:04x}")),
        escape_each(token, |code| format!("&#{code};")),
        escape_each(token, |code| format!("&#x{code:X};")),
        token.replace('&', "&amp;").replace('"', "&quot;"),
        STANDARD.encode(token),
        URL_SAFE_NO_PAD.encode(format!("user:{token}")),
        percent_encode(&basic),
        json_escape(&basic),
        basic,
    ]
}

#[test]
fn token_is_removed_in_every_encoding_and_format() {
    for token in TOKENS {
        for encoded in encodings(token) {
            let message = format!("wrong key={encoded}, sorry");
            for body in [
                json!({ "code": 7, "errors": [message] }).to_string(),
                format!("<html><p>{message}</p></html>"),
                format!("- records:\n  - {message}\n- {{}}\n"),
                message,
            ] {
                let line = excerpt(&body, &redactor(token));
                assert_eq!(line, "wrong [redacted] sorry", "{body}");
            }
        }
    }
}

#[test]
fn truncated_token_is_removed() {
    let token = TOKENS[0];
    let redactor = redactor(token);
    let mut encodings = encodings(token);
    encodings.extend(["Token ", "Bearer ", "key: "].map(|prefix| {
        // The prefix alone is no secret, so the test starts after it.
        STANDARD.encode(format!("{prefix}{token}"))[8..].to_owned()
    }));
    for encoded in encodings {
        // The length of about five characters of the token.
        let min = encoded.len() / 4;
        for length in min..encoded.len() {
            for part in [&encoded[..length], &encoded[encoded.len() - length..]] {
                let line = excerpt(&format!("wrong {part}..."), &redactor);
                assert_eq!(line, "wrong [redacted]", "{part}");
            }
        }
    }
    assert_eq!(excerpt("key 4pnk****", &redactor), "key [redacted]");
}

#[test]
fn length_limit_does_not_cut_a_token() {
    let token = TOKENS[0];
    for padding in MAX_EXCERPT_CHARS - token.len()..=MAX_EXCERPT_CHARS {
        let body = format!("{} {token} {}", "é".repeat(padding), "é".repeat(1000));
        let line = excerpt(&body, &redactor(token));
        assert_eq!(line.chars().count(), MAX_EXCERPT_CHARS + 1);
        assert!(line.ends_with('…') && !line.contains('4'), "{line}");
    }
}

#[test]
fn second_secret_in_the_url_is_removed() {
    let url = "https://dynamic-dns.example/update/Hk2x9PqL0aZt7?key=9f8e7d6c5b4a3210&t={token}";
    let redactor = Redactor::new(&Settings::new("a.example", Provider::Url, url), TOKENS[0]);
    let body = "dynamic-dns.example: no update for Hk2x9PqL0aZt7 with 9f8e7d6c5b4a3210";
    assert_eq!(
        excerpt(body, &redactor),
        "dynamic-dns.example: no update for [redacted] with [redacted]"
    );
}

#[test]
fn markup_and_control_characters_are_removed() {
    for (body, expected) in [
        ("\u{feff} \r\n", ""),
        (r#"{"success": false, "error": ""}"#, ""),
        ("911", "911"),
        ("50% of A & B \\ C", "50% of A & B \\ C"),
        (
            "a\r\n\tb\x1b[2J%1b\\u202e",
            "a b\u{fffd}[2J\u{fffd}\u{fffd}",
        ),
        (
            "<!DOCTYPE html><STYLE>p { margin: 0 }</STYLE><h1>Access</h1>\n<p>denied</p><scr",
            "Access denied",
        ),
    ] {
        for token in [TOKENS[0], ""] {
            assert_eq!(excerpt(body, &redactor(token)), expected);
        }
    }
}

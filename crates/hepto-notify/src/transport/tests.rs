//! The clients against mocks on loopback, which respond as the services document.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::sync::mpsc::{Receiver, channel};
use std::time::Duration;

use hepto_tests::{HttpRequest, serve_http, write_response};
use serde_json::{Value, json};

use super::*;

const LOGIN_PAGE: &str = "\n<!DOCTYPE html><title>Sign in</title><form></form>";
const NTFY_RESPONSE: &str = r#"{"id":"a","event":"message","topic":"alerts"}"#;

fn deliver(name: &str, url: String, lines: usize) -> Result<Receipt, Failure> {
    let target = Target {
        name: name.into(),
        url,
        french: false,
    };
    let paragraph = vec!["the site `a.test` is down. ".repeat(30)];
    send(
        &target,
        &Message::new("acides", &vec![paragraph; lines], false),
    )
}

/// Returns the URL with the address of a server for `HOST`, and the requests that it receives.
fn serve(url: &str, status: u16, body: &str) -> (String, Receiver<HttpRequest>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = url.replace("HOST", &listener.local_addr().unwrap().to_string());
    let (sender, requests) = channel();
    let body = body.to_owned();
    serve_http(listener, None, move |request, _, stream| {
        let _ = sender.send(request);
        write_response(stream, status, "", &body)
    });
    (url, requests)
}

fn bodies(requests: &Receiver<HttpRequest>) -> Vec<Value> {
    let parse = |request: HttpRequest| serde_json::from_slice(&request.body).unwrap();
    requests.try_iter().map(parse).collect()
}

#[test]
fn status_200_alone_is_no_delivery() {
    for (name, url, body, expected) in [
        (HEARTBEAT, "http://HOST/uuid", "OK (not found)", "no check"),
        (HEARTBEAT, "http://HOST/x", LOGIN_PAGE, "login page"),
        (
            HEARTBEAT,
            "http://HOST/x",
            r#"{"ok":false,"msg":"Monitor not found"}"#,
            "not found",
        ),
        ("", "http://HOST/hook", LOGIN_PAGE, "login page"),
        ("", "ntfy+http://HOST/alerts", "ok", "not come from ntfy"),
        (
            "",
            "discord+http://HOST/api/webhooks/1/t",
            "",
            "not come from Discord",
        ),
        (
            "",
            "telegram+http://HOST/bot1:t/sendMessage?chat_id=1",
            "{}",
            "not come from Telegram",
        ),
        (
            "",
            "matrix+http://t@HOST/!id",
            r#"{"room_id":"!id"}"#,
            "not come from Matrix",
        ),
    ] {
        let failure = deliver(name, serve(url, 200, body).0, 1).unwrap_err();
        assert!(failure.is_rejection, "{url}");
        assert!(failure.error.contains(expected), "{failure:?}");
    }
    for (name, url, body) in [
        (HEARTBEAT, "http://HOST/uuid", "OK"),
        (HEARTBEAT, "http://HOST/uuid", "OK (rate limited)"),
        ("", "http://HOST/hook", ""),
        ("", "ntfy+http://HOST/alerts", NTFY_RESPONSE),
    ] {
        let result = deliver(name, serve(url, 200, body).0, 1);
        assert_eq!(result.unwrap(), Receipt::Complete);
    }
}

#[test]
fn ntfy_without_its_prefix_is_a_flaw() {
    let receipt = deliver("", serve("http://HOST/alerts", 200, NTFY_RESPONSE).0, 1);
    assert!(matches!(receipt, Ok(Receipt::Flawed(flaw)) if flaw.contains("ntfy+")));
}

#[test]
fn error_quotes_the_response_without_secrets() {
    let url = "http://me:pa55word@HOST/hooks/Xy7%2Dq9z4?token=k3y";
    for (body, expected) in [
        (
            r#"{"message":"Cannot send an empty message","code":50006}"#,
            "(Cannot send an empty message)",
        ),
        (
            "no route /hooks/xy7-Q9Z4?token=k3y",
            "(no route /…/…-…?token=…)",
        ),
        (
            "wrong %22pa55word%22: bWU6cGE1NXdvcmQ=",
            "(wrong %…%22: …=)",
        ),
        ("<html>/hooks/Xy7</html>", "400 Bad Request"),
    ] {
        let failure = deliver("", serve(url, 400, body).0, 1).unwrap_err();
        assert!(failure.error.ends_with(expected), "{failure:?}");
    }
}

#[test]
fn delay_in_the_body_is_obeyed() {
    for body in [
        r#"{"retry_after":41.2}"#,
        r#"{"ok":false,"parameters":{"retry_after":42}}"#,
    ] {
        let failure = deliver("", serve("http://HOST/x", 429, body).0, 1).unwrap_err();
        assert_eq!(
            (failure.retry_after, failure.is_rejection),
            (Duration::from_secs(42), false)
        );
    }
}

#[test]
fn discord_gets_all_of_a_long_message_without_mentions() {
    let (url, requests) = serve("discord+http://HOST/api/webhooks/1/t", 200, r#"{"id":"1"}"#);
    deliver("", url, 4).unwrap();
    let mut text = String::new();
    for body in bodies(&requests) {
        let content = body["content"].as_str().unwrap();
        assert!(content.chars().count() <= 2000 && content.matches('`').count() == 6);
        assert_eq!(body["allowed_mentions"], json!({ "parse": [] }));
        text += content;
    }
    assert_eq!(text.matches("is down.").count(), 4 * 30);
}

#[test]
fn telegram_gets_plain_text_for_its_chat() {
    let url = "telegram+http://HOST/bot1:t/sendMessage?chat_id=-100&parse_mode=HTML";
    let (url, requests) = serve(url, 200, r#"{"ok":true}"#);
    deliver("", url, 9).unwrap();
    let body = &bodies(&requests)[0];
    assert_eq!(
        (&body["chat_id"], &body["parse_mode"]),
        (&json!("-100"), &Value::Null)
    );
    assert!((3000..=4096).contains(&body["text"].as_str().unwrap().len()));
}

#[test]
fn only_gotify_gets_a_priority() {
    for (url, priority) in [
        ("http://HOST/message?token=t", json!(8)),
        ("http://HOST/hooks/t", Value::Null),
    ] {
        let (url, requests) = serve(url, 200, "{}");
        deliver("", url, 1).unwrap();
        assert_eq!(bodies(&requests)[0]["priority"], priority);
    }
}

/// Sends an email to a server without the mailbox `gone`. Returns the result and the commands.
fn send_email(query: &str) -> (Result<Receipt, Failure>, Vec<String>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("plain+smtp://{}?{query}", listener.local_addr().unwrap());
    let server = thread::spawn(move || {
        let (mut stream, _) = listener.accept().unwrap();
        let mut lines = BufReader::new(stream.try_clone().unwrap())
            .lines()
            .map_while(Result::ok);
        let mut commands = Vec::new();
        stream.write_all(b"220 mock\r\n").unwrap();
        while let Some(command) = lines.next() {
            if command == "DATA" {
                stream.write_all(b"354 go\r\n").unwrap();
                lines.find(|line| line == ".");
            }
            let is_gone = command.contains("<gone@");
            let response = if is_gone {
                "550 no gone@a.test\r\n"
            } else {
                "250 ok\r\n"
            };
            stream.write_all(response.as_bytes()).unwrap();
            commands.push(command);
        }
        commands
    });
    (deliver("", url, 1), server.join().unwrap())
}

#[test]
fn deleted_mailbox_does_not_stop_the_others() {
    let query = "from=a@a.test&to=b@a.test&to=gone@a.test&to=c@a.test&ehlo=node.a.test";
    let (result, commands) = send_email(query);
    let flaw = "the server rejects recipient 2 of 3 (SMTP 550)";
    assert_eq!(result.unwrap(), Receipt::Flawed(flaw.into()));
    assert_eq!(commands[0], "EHLO node.a.test");
    assert_eq!(commands[4..6], ["RCPT TO:<c@a.test>", "DATA"]);

    let (result, commands) = send_email("from=a@a.test&to=gone@a.test&to=gone@b.test");
    assert!(result.unwrap_err().error.contains("550"));
    assert!(!commands.contains(&"DATA".into()));
}

//! Notifications through real servers on the lab's Internet. Run it with `make test-notify`.

use std::fs;
use std::process::Command;
use std::time::Duration;

use hepto_tests::{Lab, Outcome, assert_contains, assert_lacks, isolated_for, minutes, within};
use serde_json::{Value, json};

const DIRECTORY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/notify");
const SERVERS: &str = "servers.py";
const UPTIME_KUMA: &str = "uptime_kuma.py";
const HOST: &str = "192.168.77.254";
const UNTRUSTED_NAME: &str = "<b>é @room @channel\r\nBcc: x@example.org\r\n.\r\n\x1b[2J";
const TIMEOUT: Duration = Duration::from_secs(300);

fn script(lab: &Lab, name: &str, action: &str) -> Command {
    let mut command = Command::new("python3");
    command.arg(format!("{DIRECTORY}/{name}")).arg(action);
    command.current_dir(&lab.directory);
    command
}

/// Starts a script's servers, and returns a URL for each protocol.
fn start_servers(lab: &Lab, name: &str) -> String {
    let identity = rcgen::generate_simple_self_signed([HOST.to_owned()]).expect("a certificate");
    lab.secret("tls.crt", &identity.cert.pem());
    lab.secret("tls.key", &identity.signing_key.serialize_pem());
    let mut process = lab
        .internet
        .space()
        .spawn(&mut script(lab, name, "serve"))
        .expect("python3");
    let read = || {
        assert!(
            process.try_wait().expect("a child").is_none(),
            "the servers have exited"
        );
        fs::read_to_string(lab.directory.join("urls"))
    };
    within(TIMEOUT, "the servers start", read).0
}

#[test]
fn real_servers_receive_plain_text() {
    isolated_for(minutes(10), || {
        let lab = Lab::new(env!("CARGO_BIN_EXE_hepto-node"));
        let urls = start_servers(&lab, SERVERS);
        let data = tempfile::Builder::new()
            .prefix(UNTRUSTED_NAME)
            .tempdir()
            .expect("a directory");
        let spec = lab
            .spec(1, "mars")
            .with("node", &format!("data = {}", json!([data.path()])));
        let mut node = lab.node(&lab.home(1), spec);
        node.start();
        node.wait_until_ready();
        let encrypted = urls.lines().filter(|url| !url.starts_with("plain"));
        for url in encrypted.clone() {
            node.run(&["notify", "add", url])
                .assert(1, &["certificate"]);
        }
        node.shut_down();
        drop(data);
        node.set_env("SSL_CERT_FILE", lab.directory.join("tls.crt").display());
        node.set_env("HEPTO_DEBUG_NOTIFY_SPEED", 20);
        node.start();
        node.wait_until_running();
        for url in encrypted {
            let code = if url.starts_with("smtp") {
                "535"
            } else {
                "401"
            };
            let wrong = url.replacen(&format!("@{HOST}"), &format!("x@{HOST}"), 1);
            node.run(&["notify", "add", &wrong]).assert(1, &[code]);
        }
        let without_tls = format!("smtp://me:password@{HOST}:25?from=a@b&to=c@d");
        node.run(&["notify", "add", &without_tls])
            .assert(1, &["STARTTLS"]);
        let closed_port = format!("https://{HOST}:9/");
        node.run(&["notify", "add", &closed_port])
            .assert(1, &["refused"]);
        let ntfy = urls.lines().find_map(|url| url.strip_prefix("ntfy+"));
        let as_webhook = ntfy.expect("an ntfy URL").replace("/alerts", "/raw");
        node.run(&["notify", "add", &as_webhook])
            .assert(1, &["start the URL with ntfy+"]);
        for url in urls.lines() {
            node.run(&["notify", "add", url, "--language", "fr"])
                .success();
        }
        let count = urls.lines().count();
        let (messages, _) = within(TIMEOUT, "each target has two messages", || {
            let json = Outcome::in_space(lab.internet.space(), &mut script(&lab, SERVERS, "read"))
                .success();
            let messages: Vec<Value> = serde_json::from_str(&json).expect("JSON");
            if messages.len() == 2 * count {
                Ok(messages)
            } else {
                Err(json)
            }
        });
        let texts = messages.iter().filter_map(Value::as_str);
        let alerts: Vec<_> = texts
            .filter(|text| !text.contains("Message de test de mars"))
            .collect();
        assert_eq!(alerts.len(), count);
        for alert in alerts {
            println!("{alert}\n");
            assert_contains(
                alert,
                &[&lab.cluster, "<b>é ＠room ＠channel  Bcc:", "Solution"],
            );
            assert_lacks(alert, &["\x1b", "\nBcc"]);
        }
    });
}

#[test]
fn uptime_kuma_records_the_heartbeat_and_rejects_other_urls() {
    isolated_for(minutes(10), || {
        let lab = Lab::new(env!("CARGO_BIN_EXE_hepto-node"));
        let url = start_servers(&lab, UPTIME_KUMA);
        let mut node = lab.node(&lab.home(1), lab.spec(1, "mars"));
        node.start();
        node.wait_until_ready();
        let unknown_token = url.replace("/push/", "/push/x");
        node.run(&["notify", "heartbeat", &unknown_token])
            .assert(1, &["Monitor not found"]);
        let dashboard = format!("http://{HOST}:3001/dashboard/1");
        node.run(&["notify", "heartbeat", &dashboard])
            .assert(1, &["web page"]);
        let statuses = || {
            let mut command = script(&lab, UPTIME_KUMA, "read");
            Outcome::in_space(lab.internet.space(), &mut command).success()
        };
        assert_eq!(statuses().trim(), "");
        node.run(&["notify", "heartbeat", &url]).success();
        let statuses = statuses();
        // 1 is "up".
        assert!(
            statuses.starts_with('1') && !statuses.contains('0'),
            "{statuses}"
        );
    });
}

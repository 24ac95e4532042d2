//! The status page, as served to a browser.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::process::{Child, Stdio};

use hepto_tests::{Node, TIMEOUT, isolated, start_mesh, within};

use crate::new_lab;

/// Sends an HTTP request from the node's home to an address such as `127.0.0.1:9586`. Returns the
/// head and body.
pub fn browse(node: &Node, address: &str, request: &str) -> Result<(String, String), String> {
    let stream = node.home().space().run(|| TcpStream::connect(address));
    let stream = stream.expect("enter the home's namespace");
    let stream = stream.map_err(|error| error.to_string())?;
    stream.set_read_timeout(Some(TIMEOUT)).expect("a timeout");
    exchange(stream, request)
}

/// Sends an HTTP request and reads until the server closes the stream. Returns the head and body.
pub fn exchange(mut stream: impl Read + Write, request: &str) -> Result<(String, String), String> {
    let mut text = String::new();
    let sent = stream.write_all(request.as_bytes());
    let received = sent.and_then(|()| stream.read_to_string(&mut text));
    received.map_err(|error| error.to_string())?;
    let (head, body) = text.split_once("\r\n\r\n").ok_or("no response")?;
    Ok((head.to_owned(), body.to_owned()))
}

/// Spawns `hepto-node page`, and returns the process and the address that it prints.
fn serve(node: &Node) -> (Child, String) {
    let mut command = node.command(&["page", "--config"]);
    command.arg(&node.config).stdout(Stdio::piped());
    let mut page = node
        .home()
        .space()
        .spawn(&mut command)
        .expect("spawn the command");
    let mut line = String::new();
    let stdout = page.stdout.take().expect("a pipe");
    BufReader::new(stdout)
        .read_line(&mut line)
        .expect("the page's URL");
    let address = line.trim().strip_prefix("http://");
    let address = address.and_then(|rest| rest.strip_suffix('/'));
    let address = address.unwrap_or_else(|| panic!("{line:?} is not a page URL"));
    (page, address.to_owned())
}

/// Returns the longest part of a problem's English fix that the page shows without markup.
fn fix_prose(node: &Node, code: &str) -> String {
    let problem = node.problem(code).expect(code);
    let fix = problem["fix"].as_str().expect("a fix");
    let longest = fix.split(['`', '\'', '"']).max_by_key(|part| part.len());
    longest.expect("at least one part").to_owned()
}

#[test]
fn page_shows_peers_and_diagnostics_in_the_browser_language() {
    isolated(|| {
        let lab = new_lab();
        let listen = "listen = \"127.0.0.1:9586\"";
        let venus = lab.spec(2, "venus").with("network", "mtu = 1380");
        let mut nodes = [
            lab.node(&lab.home(1), lab.spec(1, "mars")),
            lab.node(&lab.home(2), venus.with("metrics", listen)),
        ];
        start_mesh(&mut nodes);
        let [mars, venus] = &nodes;

        let (mut page, address) = serve(mars);
        let get = |language: &str, host: &str| {
            let request =
                format!("GET / HTTP/1.1\r\nHost: {host}\r\nAccept-Language: {language}\r\n\r\n");
            browse(mars, &address, &request)
        };
        let wait_for_page = |language, expected: &[&str]| {
            let poll = || {
                let (head, body) = get(language, &address)?;
                let missing = expected.iter().find(|needle| !body.contains(**needle));
                let missing = missing.map(|needle| format!("no {needle:?} in {head}\n{body}"));
                missing.map_or(Ok((head, body)), Err)
            };
            within(TIMEOUT, "the page has the expected text", poll).0
        };
        let expected = [
            "<html lang=\"en\">",
            "This node works, but something needs attention.",
            "It reaches the other node.",
            "<th scope=\"row\">venus</th><td>directly</td>",
        ];
        let mtu_warning = ["W-MESH-MTU", "1320", "1300", "network.mtu"];
        let (head, body) = wait_for_page("en", &[&expected[..], &mtu_warning].concat());
        let english_fix = fix_prose(mars, "W-MESH-MTU");
        assert!(body.contains(&english_fix), "{english_fix}: {body}");
        assert!(head.starts_with("HTTP/1.1 200 OK\r\n"), "{head}");
        assert!(head.contains("Content-Security-Policy: default-src 'none'; "));
        assert!(!body.contains("<script"), "{body}");
        let expected = [
            "<html lang=\"fr\">",
            "Ce nœud fonctionne, mais un point demande votre attention.",
        ];
        let expected = [&expected[..], &mtu_warning].concat();
        let (_, body) = wait_for_page("fr-FR,fr;q=0.9,en;q=0.5", &expected);
        assert!(
            !body.contains(&english_fix),
            "the fix is not translated: {body}"
        );
        within(TIMEOUT, "the cluster page has the peer's problem", || {
            let request = "GET /cluster?lang=fr HTTP/1.1\r\nHost: localhost\r\n\r\n";
            let (_, body) = browse(mars, &address, request)?;
            let is_translated = !body.contains(&english_fix);
            hepto_tests::ensure(body.contains("Signalé par venus") && is_translated, body)
        });
        let (head, body) = get("en", "evil.example:9586").expect("a response");
        assert!(head.starts_with("HTTP/1.1 421 "), "{head}");
        assert!(!body.contains("venus"), "{body}");
        page.kill().expect("the server is still running");
        page.wait().expect("wait for the server");

        // If the node serves the page itself, the command prints the URL and exits.
        let stdout = venus.run(&["page"]).success();
        assert_eq!(stdout, "http://127.0.0.1:9586/\n");
        let request = "GET /?lang=fr HTTP/1.1\r\nHost: 127.0.0.1:9586\r\n\r\n";
        let (_, body) = browse(venus, "127.0.0.1:9586", request).expect("a page");
        assert!(body.contains("<th scope=\"row\">mars</th>"), "{body}");
        for (host, client, status) in [
            ("venus.example.org", "User-Agent: Prometheus/2.42.0", 200),
            ("venus.example.org", "User-Agent: curl/7.88.1", 200),
            ("127.0.0.1:9586", "User-Agent: Mozilla/5.0", 200),
            ("evil.example", "User-Agent: Mozilla/5.0", 421),
            (
                "evil.example",
                "User-Agent: Prometheus/2\r\nAccept-Language:",
                421,
            ),
        ] {
            let request = format!("GET /metrics HTTP/1.1\r\nHost: {host}\r\n{client}\r\n\r\n");
            let (head, body) = browse(venus, "127.0.0.1:9586", &request).expect("a response");
            assert!(
                head.starts_with(&format!("HTTP/1.1 {status} ")),
                "{request}{head}"
            );
            assert_eq!(body.contains("hepto_node_info"), status == 200, "{request}");
        }
        nodes.iter_mut().for_each(Node::shut_down);
    });
}

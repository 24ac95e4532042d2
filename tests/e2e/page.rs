//! The page for a node's owner, as a browser gets it.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::process::{Child, Stdio};
use std::time::Instant;

use hepto_tests::{Node, isolated, within};

use crate::{SOON, new_lab, seconds};

/// What a browser in the node's home gets from an address such as `127.0.0.1:9586`: head and body.
pub fn browse(node: &Node, address: &str, request: &str) -> Result<(String, String), String> {
    let (address, request) = (address.to_owned(), request.to_owned());
    let talk = move || {
        let mut stream = TcpStream::connect(&address)?;
        stream.set_read_timeout(Some(seconds(20)))?;
        stream.write_all(request.as_bytes())?;
        let mut text = String::new();
        stream.read_to_string(&mut text)?;
        Ok::<_, std::io::Error>(text)
    };
    let text = node.home().space().run(talk).expect("the home lives");
    let text = text.map_err(|error| error.to_string())?;
    let (head, body) = text.split_once("\r\n\r\n").ok_or("no answer")?;
    Ok((head.to_owned(), body.to_owned()))
}

/// `hepto-node page` as it goes on, and the address that it has printed.
fn serve(node: &Node) -> (Child, String) {
    let mut command = node.command(&["page", "--config"]);
    command.arg(&node.config).stdout(Stdio::piped());
    let mut page = node.home().space().spawn(&mut command).expect("it starts");
    let mut line = String::new();
    let said = page.stdout.take().expect("it is piped");
    BufReader::new(said).read_line(&mut line).expect("a line");
    let address = line.trim().strip_prefix("http://");
    let address = address.and_then(|rest| rest.strip_suffix('/'));
    let address = address.unwrap_or_else(|| panic!("{line:?} is no address of a page"));
    (page, address.to_owned())
}

#[test]
fn an_owner_sees_the_other_nodes_and_a_problem_with_its_fix_in_his_language() {
    isolated(|| {
        let lab = new_lab();
        let listen = "listen = \"127.0.0.1:9586\"";
        let venus = lab.recipe(2, "venus").with("network", "mtu = 1380");
        let mut nodes = [
            lab.node(&lab.home(1), lab.recipe(1, "mars")),
            lab.node(&lab.home(2), venus.with("metrics", listen)),
        ];
        nodes.iter_mut().for_each(Node::start);
        Node::all_meet(&[&nodes[0], &nodes[1]], Instant::now(), SOON);
        let [mars, venus] = &nodes;

        let (mut page, address) = serve(mars);
        let get = |language: &str, host: &str| {
            let request =
                format!("GET / HTTP/1.1\r\nHost: {host}\r\nAccept-Language: {language}\r\n\r\n");
            browse(mars, &address, &request)
        };
        let shown = |language, words: &[&str]| {
            let see = || {
                let (head, body) = get(language, &address)?;
                let missing = words.iter().find(|word| !body.contains(**word));
                let missing = missing.map(|word| format!("no {word:?} in {head}\n{body}"));
                missing.map_or(Ok((head, body)), Err)
            };
            within(SOON, "the page shows it", see).0
        };
        let words = [
            "<html lang=\"en\">",
            "This node works, but something needs a look.",
            "It reaches the other node.",
            "<th scope=\"row\">venus</th><td>directly</td>",
            "The tunnel&#39;s MTU is 1320 here, and another elsewhere: venus has 1300.",
            "give network.mtu the same value in the config of every node",
        ];
        let (head, body) = shown("en", &words);
        assert!(head.starts_with("HTTP/1.1 200 OK\r\n"), "{head}");
        assert!(head.contains("Content-Security-Policy: default-src 'none'; "));
        assert!(!body.contains("<script"), "{body}");
        let words = [
            "<html lang=\"fr\">",
            "Ce nœud fonctionne, mais un point demande votre attention.",
            "donnez à network.mtu la même valeur dans la configuration de tous les nœuds",
        ];
        shown("fr-FR,fr;q=0.9,en;q=0.5", &words);
        let (head, body) = get("en", "evil.example:9586").expect("an answer");
        assert!(head.starts_with("HTTP/1.1 421 "), "{head}");
        assert!(!body.contains("venus"), "{body}");
        page.kill().expect("it goes on until it is ended");
        page.wait().expect("it has ended");

        // Where the node serves it itself, there is nothing to wait for.
        let output = venus.ask(&["page"]);
        let said = String::from_utf8_lossy(&output.stdout);
        assert!(output.status.success(), "{output:?}");
        assert_eq!(said, "http://127.0.0.1:9586/\n");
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
        for node in &mut nodes {
            assert!(node.stop(SOON).success());
        }
    });
}

//! Dynamic DNS: an anchor behind NAT keeps its name current.

pub mod provider;

use std::net::Ipv4Addr;
use std::thread;
use std::time::{Duration, Instant};

use hepto_tests::{
    Cloudflare, Lab, Node, NodeSpec, Router, ensure, isolated, isolated_for, minutes, until, within,
};

use crate::dns::bind_mount_file;
use crate::{new_lab, seconds};
use provider::{ADDRESS, HOST, NAME, Provider, TOKEN, USERNAME};

/// Covers the detection of a lost peer, and the client's rate limit.
const LONG: Duration = Duration::from_secs(240);

pub fn public(host: u8) -> Ipv4Addr {
    Ipv4Addr::new(203, 0, 113, host)
}

/// Creates a node in its own IPv4-only home behind NAT, whose only anchor is [`NAME`].
pub fn node_behind_nat(
    lab: &Lab,
    number: u8,
    name: &str,
    configure: impl FnOnce(NodeSpec) -> NodeSpec,
) -> (Router, Node) {
    let (router, home) = Router::create(lab, number);
    router.set_public_address(public(number), ADDRESS);
    router.drop_family("ip6");
    let gateway = [172, 20, number, 254].into();
    let default = "0.0.0.0/0".parse().expect("a network");
    home.space().route(default, gateway, None).expect("a route");
    let resolv_conf = format!("nameserver {ADDRESS}\n");
    bind_mount_file(lab, home.space(), "/etc/resolv.conf", &resolv_conf);
    let spec = NodeSpec {
        master: "mars".into(),
        anchors: vec![NAME.into()],
        ..router.spec(lab, name)
    };
    let spec = configure(spec.with("mesh", "open_port = false"));
    (router, lab.node(&home, spec))
}

fn anchor(lab: &Lab, provider: &Provider, token: &str, nat: bool) -> (Router, Node) {
    let token_file = lab.secret("ddns.token", token);
    let settings = format!(
        "name = {NAME:?}\nprovider = \"ovh\"\nurl = \"https://{HOST}/nic/update\"\n\
         username = {USERNAME:?}\ntoken_file = {token_file:?}\nfamilies = [\"ipv4\"]"
    );
    let configure = |spec| NodeSpec { nat, ..spec }.with("ddns", &settings);
    let (router, mut node) = node_behind_nat(lab, 1, "mars", configure);
    router.forward_port(51820);
    let certificate = provider.certificate.display().to_string();
    node.set_env("SSL_CERT_FILE", certificate);
    (router, node)
}

/// Removes IPv4 from the uplink of a stopped node. Its host keeps IPv4, for the resolver.
pub fn remove_ipv4(node: &Node) {
    node.edit_config(&format!("\"{}/24\", ", node.spec.uplink[0]), "");
    let [ipv4, ipv6] = node.spec.gateways;
    node.edit_config(&format!("\"{ipv4}\", "), "");
    node.edit_config(&ipv4.to_string(), &ipv6.to_string());
}

fn wait_for_address(node: &Node, provider: &Provider, address: Ipv4Addr) {
    node.wait_for_status(LONG, "the name has the address", |status| {
        let ddns = &status["ddns"];
        ddns["up_to_date"] == true && ddns["addresses"][0] == address.to_string()
    });
    assert_eq!(provider.state().record(), Some(address));
}

/// The peer's router drops packets from the anchor's new address, so only DNS can reconnect them.
#[test]
fn peer_finds_the_anchor_after_its_address_changes() {
    isolated_for(minutes(6), || {
        let lab = new_lab();
        let provider = Provider::start(&lab);
        let token = format!("\u{feff}{TOKEN}\r\n");
        let (router, mut mars) = anchor(&lab, &provider, &token, false);
        let (_router, mut venus) = node_behind_nat(&lab, 2, "venus", |spec| spec);
        mars.start();
        wait_for_address(&mars, &provider, public(1));
        venus.start();
        Node::wait_for_mesh(&[&mars, &venus], Instant::now(), LONG);

        router.set_public_address(public(11), ADDRESS);
        wait_for_address(&mars, &provider, public(11));
        within(LONG, "venus reaches the new address", || {
            let peer = venus.peers()?[0].clone();
            let is_back = peer["session"] == true && peer["endpoint"] == "203.0.113.11:51820";
            ensure(is_back, peer)
        });
        let status = mars.run(&["status"]).success();
        let line = format!("{NAME}: up to date, 203.0.113.11");
        assert!(status.contains(&line), "{status}");
        for text in [status, mars.run(&["diagnose"]).success(), mars.log()] {
            assert!(!text.contains(TOKEN), "{text}");
        }
    });
}

#[test]
fn anchor_behind_nat_updates_its_name_at_cloudflare() {
    isolated_for(minutes(3), || {
        let lab = new_lab();
        let provider = Provider::start(&lab);
        provider.state().cloudflare = Some(Cloudflare::new("provider.example"));
        let (_router, mut mars) = anchor(&lab, &provider, "a-global-api-key", true);
        mars.edit_config("\"ovh\"", "\"cloudflare\"");
        mars.edit_config("/nic/update", "/client/v4");
        mars.edit_config(&format!("username = {USERNAME:?}\n"), "");
        mars.start();
        mars.wait_for_problem("E-DDNS-REJECTED", LONG);
        lab.secret("ddns.token", Cloudflare::TOKEN);
        wait_for_address(&mars, &provider, public(1));
        let text = mars.run(&["diagnose"]).success() + &mars.log();
        assert!(text.contains("not an API token"), "{text}");
        assert!(!text.contains("global-api-key") && !text.contains(Cloudflare::TOKEN));
    });
}

#[test]
fn wrong_token_is_not_retried_until_it_is_replaced() {
    isolated_for(minutes(3), || {
        let lab = new_lab();
        let provider = Provider::start(&lab);
        let wrong = "a-token-with-a-typing-error";
        let (_router, mut mars) = anchor(&lab, &provider, wrong, true);
        mars.start();
        mars.wait_for_problem("E-DDNS-REJECTED", LONG);
        mars.shut_down();
        mars.start();
        mars.wait_for_problem("E-DDNS-REJECTED", LONG);
        // Longer than a node without saved state waits before its first update.
        thread::sleep(seconds(10));
        assert_eq!(provider.state().rejected, 1);
        for text in [mars.run(&["diagnose"]).success(), mars.log()] {
            assert!(text.contains("E-DDNS-REJECTED"), "{text}");
            assert!(!text.contains(wrong), "{text}");
        }
        lab.secret("ddns.token", TOKEN);
        wait_for_address(&mars, &provider, public(1));
    });
}

#[test]
fn hanging_provider_does_not_block_the_node() {
    isolated(|| {
        let lab = new_lab();
        let provider = Provider::start(&lab);
        provider.state().hangs = true;
        let (_router, mut mars) = anchor(&lab, &provider, TOKEN, false);
        mars.start();
        until(LONG, "a request hangs", || provider.state().hanging > 0);
        let status = mars.status().expect("the node responds");
        assert_eq!(status["ddns"]["up_to_date"], false);
        provider.state().hangs = false;
        mars.run(&["reload"]).success();
        wait_for_address(&mars, &provider, public(1));
    });
}

#[test]
fn error_text_with_http_200_is_not_up_to_date() {
    isolated(|| {
        let lab = new_lab();
        let provider = Provider::start(&lab);
        provider.state().records.insert(NAME.into(), public(99));
        provider.state().error_text = Some("ERROR: Unable to locate this record");
        let (_router, mut mars) = anchor(&lab, &provider, TOKEN, false);
        mars.edit_config("\"ovh\"", "\"url\"");
        mars.edit_config("/nic/update", "/nic/update?system=dyndns&hostname={name}");
        mars.start();
        mars.wait_for_problem("W-DDNS-UPDATE", LONG);
        assert_eq!(mars.field("/ddns/up_to_date"), false);
        for text in [mars.field("/problems").to_string(), mars.log()] {
            assert!(text.contains("Unable to locate"), "{text}");
        }
        provider.state().error_text = None;
        lab.secret("ddns.token", TOKEN);
        wait_for_address(&mars, &provider, public(1));
    });
}

#[test]
fn ipv6_only_node_reports_a_provider_without_ipv6() {
    isolated(|| {
        let lab = new_lab();
        let provider = Provider::start(&lab);
        let (_router, mut mars) = anchor(&lab, &provider, TOKEN, false);
        mars.edit_config("families = [\"ipv4\"]", "");
        remove_ipv4(&mars);
        mars.start();
        mars.wait_for_problem("W-DDNS-IPV6-ONLY", LONG);
    });
}

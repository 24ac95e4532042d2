//! Datagrams on the ingress check port, which any member can send, and their effect on a checker
//! and on an ingress node. Each line of the input is one datagram.
#![no_main]

use std::time::Duration;

use hepto_base::Timestamp;
use hepto_ddns::{Ipv4, Network, Provider, Receipt, Record, Settings};
use hepto_fuzz as _;
use hepto_ingress_failover::{Action, Admission, CheckResult, Checker, Ingress, Inputs, Lookup};
use hepto_ingress_failover::{Member, Message, Setup, State};
use libfuzzer_sys::fuzz_target;

const PEER_ADDRESS: [u8; 4] = [192, 0, 2, 2];
const MAX_DATAGRAMS: usize = 16;
const DATAGRAM_INTERVAL: Duration = Duration::from_secs(10);

fuzz_target!(|data: &[u8]| {
    let inputs = inputs();
    let mut checker = Checker::default();
    let own = "mars".parse().expect("a name");
    let peer = &inputs.members[0].name;
    let mut ingress = Ingress::new(&own, &setup(), State::default(), Timestamp::EPOCH);
    let datagrams = data.split(|byte| *byte == b'\n').take(MAX_DATAGRAMS);
    let messages = datagrams.filter_map(|datagram| serde_json::from_slice(datagram).ok());
    for (message, step) in messages.filter(Message::is_valid).zip(0_u32..) {
        let start = Timestamp::EPOCH + DATAGRAM_INTERVAL * step;
        let end = start + DATAGRAM_INTERVAL;
        if let Message::Request(request) = &message {
            let admission = checker.on_request(peer, request, &inputs.members, start);
            assert!(
                admission == Admission::Declined
                    || request.address == std::net::IpAddr::from(PEER_ADDRESS)
            );
        }
        ingress.on_message(peer, message, start);
        for now in (start.0..end.0).map(Timestamp) {
            for action in ingress.poll(&inputs, now) {
                perform(&mut ingress, action, now);
            }
        }
        drop(ingress.problems(end));
    }
});

fn perform(ingress: &mut Ingress, action: Action, now: Timestamp) {
    match action {
        Action::Send(_, message) => assert!(message.is_valid()),
        Action::CheckLocal => ingress.on_local_check(CheckResult::Reachable, now),
        Action::Check(address) => ingress.on_check(address, CheckResult::Closed(80)),
        Action::CheckProvider => ingress.on_provider_check(true),
        Action::CheckSites => ingress.on_site_check(true),
        Action::Lookup => ingress.on_lookup(vec![Lookup::Found(Record::default())], now),
        Action::Update { slot, update, .. } => {
            // No message can make the node publish an address of the sender's choice.
            assert_eq!(
                (update.target.ipv4, update.target.ipv6),
                (Some(Ipv4::Source), None)
            );
            ingress.on_update(slot, update, Ok(Receipt::Success), now);
        }
    }
}

fn setup() -> Setup {
    Setup {
        check_id: "0".repeat(32),
        names: vec!["web.example.org".into()],
        provider: Some(Settings {
            name: String::new(),
            provider: Provider::Desec,
            url: "https://dns.example/".into(),
            username: None,
            families: None,
            combine_addresses: false,
        }),
        token_version: 0,
    }
}

fn inputs() -> Inputs {
    Inputs {
        network: Network {
            ipv4: Some(Ipv4::Source),
            reported: [[192, 0, 2, 1].into()].into(),
            ..Network::default()
        },
        is_behind_cgnat: false,
        node_name: None,
        members: vec![Member {
            name: "venus".parse().expect("a name"),
            is_live: true,
            home: Some(1),
            addresses: vec![PEER_ADDRESS.into()],
        }],
    }
}

//! Datagrams on the ingress check port, which any member can send, and their effect on a checker
//! and on an ingress node. Each line of the input is one datagram.
#![no_main]

use hepto_ddns::{Ipv4, Network, Provider, Receipt, Record, Settings};
use hepto_fuzz as _;
use hepto_ingress_failover::{Action, Admission, CheckResult, Checker, Ingress, Inputs, Lookup};
use hepto_ingress_failover::{Member, Message, Setup, State};
use libfuzzer_sys::fuzz_target;

const PEER: &str = "venus";
const PEER_ADDRESS: [u8; 4] = [192, 0, 2, 2];
const MAX_DATAGRAMS: usize = 16;
const SECONDS_PER_DATAGRAM: u64 = 10;

fuzz_target!(|data: &[u8]| {
    let (inputs, mut checker) = (inputs(), Checker::default());
    let mut ingress = Ingress::new("mars", &setup(), State::default(), 0);
    let datagrams = data.split(|byte| *byte == b'\n').take(MAX_DATAGRAMS);
    for (message, step) in datagrams.filter_map(Message::decode).zip(0..) {
        assert_eq!(Message::decode(&message.encode()).as_ref(), Some(&message));
        let start = step * SECONDS_PER_DATAGRAM;
        if let Message::Request { address, check_id } = &message {
            let admission = checker.on_request(PEER, *address, check_id, &inputs.members, start);
            assert!(
                admission == Admission::Declined
                    || *address == std::net::IpAddr::from(PEER_ADDRESS)
            );
        }
        ingress.on_message(PEER, message, start);
        for now in start..start + SECONDS_PER_DATAGRAM {
            for action in ingress.poll(&inputs, now) {
                perform(&mut ingress, action, now);
            }
        }
        drop(ingress.problems(start + SECONDS_PER_DATAGRAM));
    }
});

fn perform(ingress: &mut Ingress, action: Action, now: u64) {
    match action {
        Action::Send(_, message) => assert!(Message::decode(&message.encode()).is_some()),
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
            name: PEER.into(),
            is_live: true,
            home: Some(1),
            addresses: vec![PEER_ADDRESS.into()],
        }],
    }
}

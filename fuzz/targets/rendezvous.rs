//! Rendezvous messages. Parsing and encoding must round-trip, and only sealed messages may open.
#![no_main]

use hepto_mesh::seal::message::{HEADER_LENGTH, Header, Hello, Kind, Sync, SyncWriter, TokenReply};
use hepto_mesh::seal::probe::Probe;
use hepto_mesh::seal::relay::Relay;
use hepto_mesh::seal::{BODY_MAX, OVERHEAD, Seal};
use libfuzzer_sys::fuzz_target;

fuzz_target!(|data: &[u8]| {
    let seal = Seal::new(&hepto_fuzz::settings("mars").keys);
    assert!(
        seal.open(data).is_none(),
        "unauthenticated input must be rejected"
    );
    if data.len() > BODY_MAX {
        return;
    }
    let Some((head, rest)) = Header::parse(data) else {
        return;
    };
    let written = match head.kind {
        Kind::Hello => Hello::parse(rest)
            .filter(|hello| hello.record.len() <= 426)
            .map(|hello| hello.write(&head)),
        Kind::Token => TokenReply::parse(rest).map(|reply| reply.write(&head)),
        Kind::Probe => Probe::parse(rest).map(|probe| probe.write(&head, data.len() + OVERHEAD)),
        Kind::Relay => Relay::parse(rest).map(|relay| relay.write(&head)),
        Kind::Sync => Sync::parse(rest).map(|sync| {
            let mut writer = SyncWriter::new(&head, sync.echo, sync.observed, sync.flags);
            for part in &sync.parts {
                assert!(writer.push(part), "the parts came from one datagram");
            }
            writer.finish()
        }),
    };
    let Some(written) = written else {
        return;
    };
    assert_eq!(
        Header::parse(&written).map(|(reencoded, _)| reencoded),
        Some(head)
    );
    let reencoded = &written[HEADER_LENGTH..];
    match head.kind {
        Kind::Hello => {
            let [original, reencoded] =
                [rest, reencoded].map(|rest| Hello::parse(rest).expect("round trip"));
            assert_eq!(
                (original.hash, original.flags),
                (reencoded.hash, reencoded.flags)
            );
            assert!(reencoded.record.starts_with(original.record));
        }
        Kind::Token => assert_eq!(TokenReply::parse(reencoded), TokenReply::parse(rest)),
        Kind::Probe => assert_eq!(Probe::parse(reencoded), Probe::parse(rest)),
        Kind::Relay => assert_eq!(Relay::parse(reencoded), Relay::parse(rest)),
        Kind::Sync => assert_eq!(Sync::parse(reencoded), Sync::parse(rest)),
    }
    let sealed = seal.seal(&written, [7; 24]);
    assert_eq!(seal.open(&sealed), Some(written));
});

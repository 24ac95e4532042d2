//! A master and an agent over loopback.

use std::net::{Ipv4Addr, TcpListener};
use std::path::Path;
use std::sync::Mutex;
use std::thread;

use hepto_base::Timestamp;

use super::*;

const FAST: u64 = 1 << 30;
const RETENTION: Retention = Retention {
    keep: 2,
    space: 1 << 20,
};

fn grumpy() -> NodeName {
    "grumpy".parse().unwrap()
}

/// Creates a store with one snapshot of `size` bytes.
fn master(dir: &Path, second: u64, size: usize) -> (MasterSnapshotStore, Offer) {
    let store = MasterSnapshotStore::for_node(dir);
    store.create_dir().unwrap();
    let name = store::name(&grumpy(), Timestamp(1_800_000_000 + second));
    let bytes: Vec<u8> = (0..size).map(|index| (index % 249) as u8).collect();
    store
        .open_temp(".draft", true)
        .unwrap()
        .write_all(&bytes)
        .unwrap();
    store
        .commit(
            ".draft",
            &name,
            Retention {
                keep: 9,
                space: FAST,
            },
        )
        .unwrap();
    let offer = Offer::of(&store, store.list().last().unwrap()).unwrap();
    (store, offer)
}

/// Runs `send` against an agent with this store, and returns the results of both sides.
fn exchange(
    agent: &MasterSnapshotStore,
    retention: Retention,
    send: impl FnOnce(SocketAddr) -> Result<(), SendError>,
) -> (
    Result<(), SendError>,
    Result<Option<MasterSnapshot>, ReceiveError>,
) {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
    let address = listener.local_addr().unwrap();
    thread::scope(|scope| {
        let received = scope.spawn(|| {
            let (stream, _) = listener.accept().unwrap();
            Receiver::new(agent, retention, &AtomicBool::new(false)).serve(stream, &grumpy(), || {})
        });
        (send(address), received.join().unwrap())
    })
}

fn send_unthrottled(
    store: &MasterSnapshotStore,
    offer: &Offer,
    to: SocketAddr,
) -> Result<(), SendError> {
    send(to, store, offer, FAST, &AtomicBool::new(false), &|_| {})
}

#[track_caller]
fn assert_refused(sent: Result<(), SendError>, expected: &ReceiveError) {
    match sent {
        Err(SendError::Refused(reason)) => assert_eq!(reason, expected.to_string()),
        other => panic!("expected a refusal, got {other:?}"),
    }
}

#[test]
fn transfer_completes_and_retention_applies() {
    let (master_dir, agent_dir) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let agent = MasterSnapshotStore::for_node(agent_dir.path());
    for second in 0..3 {
        let (store, offer) = master(master_dir.path(), second, 100_000);
        let (sent, received) =
            exchange(&agent, RETENTION, |to| send_unthrottled(&store, &offer, to));
        sent.expect("sent");
        assert_eq!(received.expect("received").unwrap().name, offer.name);
        let bytes = |store: &MasterSnapshotStore| std::fs::read(store.path(&offer.name)).unwrap();
        assert_eq!(bytes(&store), bytes(&agent));
    }
    assert_eq!(agent.list().len(), 2);
}

#[test]
fn interrupted_transfer_resumes_and_stored_snapshot_is_not_resent() {
    let (master_dir, agent_dir) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let (store, offer) = master(master_dir.path(), 0, 200_000);
    let agent = MasterSnapshotStore::for_node(agent_dir.path());
    let half = std::fs::read(store.path(&offer.name)).unwrap();
    let (_, received) = exchange(&agent, RETENTION, |to| {
        let mut stream = TcpStream::connect(to).unwrap();
        write_message(&mut stream, &offer).unwrap();
        assert_eq!(
            read_message::<Response>(&mut stream, IO_TIMEOUT).unwrap(),
            Response::From(0)
        );
        stream.write_all(&half[..100_000]).unwrap();
        Ok(())
    });
    assert!(matches!(received, Err(ReceiveError::Truncated(100_000))));
    assert!(agent.list().is_empty(), "a partial snapshot is not listed");
    let first = Mutex::new(None);
    let (sent, _) = exchange(&agent, RETENTION, |to| {
        let progress = |received| {
            first.lock().unwrap().get_or_insert(received);
        };
        send(to, &store, &offer, FAST, &AtomicBool::new(false), &progress)
    });
    sent.expect("sent");
    assert_eq!(*first.lock().unwrap(), Some(100_000 + BUFFER_LEN as u64));
    assert_eq!(std::fs::read(agent.path(&offer.name)).unwrap(), half);
    let resend = |to| {
        let progress = |_| panic!("the agent already has it");
        send(to, &store, &offer, FAST, &AtomicBool::new(false), &progress)
    };
    let (sent, received) = exchange(&agent, RETENTION, resend);
    assert!(sent.is_ok() && received.is_ok());
}

#[test]
fn digest_mismatch_is_discarded_and_reported() {
    let (master_dir, agent_dir) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let (store, mut offer) = master(master_dir.path(), 0, 1000);
    offer.digest = "0".repeat(64);
    let agent = MasterSnapshotStore::for_node(agent_dir.path());
    let (sent, received) = exchange(&agent, RETENTION, |to| send_unthrottled(&store, &offer, to));
    assert_refused(sent, &ReceiveError::DigestMismatch);
    assert!(matches!(received, Err(ReceiveError::DigestMismatch)));
    assert!(agent.list().is_empty());
    let left = std::fs::read_dir(agent.path("")).unwrap().count();
    assert_eq!(
        left, 0,
        "the partial file must be removed, or it would be resumed forever"
    );
}

#[test]
fn invalid_offers_are_rejected_before_transfer() {
    let (master_dir, agent_dir) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let (store, offer) = master(master_dir.path(), 0, 1000);
    let agent = MasterSnapshotStore::for_node(agent_dir.path());
    let mut offers = vec![(
        offer.clone(),
        Retention {
            keep: 2,
            space: 999,
        },
        ReceiveError::TooLarge {
            size: 1000,
            space: 999,
        },
    )];
    for name in [
        "doc-20270115T080000Z.age",
        "../x",
        ".draft",
        "grumpy-20270115T080000Z.age/x",
    ] {
        let name = name.to_owned();
        offers.push((
            Offer {
                name: name.clone(),
                ..offer.clone()
            },
            RETENTION,
            ReceiveError::InvalidName {
                name,
                master: grumpy(),
            },
        ));
    }
    offers.push((
        Offer {
            version: 2,
            ..offer.clone()
        },
        RETENTION,
        ReceiveError::UnsupportedVersion(2),
    ));
    offers.push((
        Offer {
            digest: "../../x".into(),
            ..offer.clone()
        },
        RETENTION,
        ReceiveError::InvalidDigest,
    ));
    for (offer, retention, expected) in offers {
        let (sent, received) =
            exchange(&agent, retention, |to| send_unthrottled(&store, &offer, to));
        assert_eq!(received.unwrap_err().to_string(), expected.to_string());
        assert_refused(sent, &expected);
    }
    assert!(agent.list().is_empty());
}

#[test]
fn malformed_request_closes_connection() {
    let agent_dir = tempfile::tempdir().unwrap();
    let agent = MasterSnapshotStore::for_node(agent_dir.path());
    for garbage in [b"GET / HTTP/1.1\r\n\r\n".to_vec(), vec![b'x'; 4096]] {
        let (_, received) = exchange(&agent, RETENTION, |to| {
            TcpStream::connect(to)
                .unwrap()
                .write_all(&garbage)
                .map_err(SendError::Io)
        });
        assert!(received.is_err());
    }
}

#[test]
fn rate_limit_is_enforced() {
    let (master_dir, agent_dir) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let (store, offer) = master(master_dir.path(), 0, 64 * 1024);
    let begin = Instant::now();
    let (sent, _) = exchange(
        &MasterSnapshotStore::for_node(agent_dir.path()),
        RETENTION,
        |to| {
            send(
                to,
                &store,
                &offer,
                128 * 1024,
                &AtomicBool::new(false),
                &|_| {},
            )
        },
    );
    sent.expect("sent");
    assert!(
        begin.elapsed() >= Duration::from_millis(500),
        "64 KiB at 128 KiB a second"
    );
}

#[test]
fn check_reports_the_copy_and_transfers_nothing() {
    let (master_dir, agent_dir) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let (store, offer) = master(master_dir.path(), 0, 1000);
    let agent = MasterSnapshotStore::for_node(agent_dir.path());
    let expect = |copy: CopyState| {
        let (_, received) = exchange(&agent, RETENTION, |to| {
            assert_eq!(check(to, &offer).unwrap(), copy);
            Ok(())
        });
        assert_eq!(received.unwrap(), None);
    };
    expect(CopyState::Missing);
    assert!(!agent.path("").exists());
    for _ in 0..2 {
        let (sent, _) = exchange(&agent, RETENTION, |to| send_unthrottled(&store, &offer, to));
        sent.expect("sent");
        expect(CopyState::Intact);
        std::fs::write(agent.path(&offer.name), [0; 1000]).unwrap();
        expect(CopyState::Missing);
    }
}

#[test]
fn silent_corruption_is_found_when_the_cached_digest_expires() {
    let dir = tempfile::tempdir().unwrap();
    let (store, offer) = master(dir.path(), 0, 1000);
    let (stopping, now) = (AtomicBool::new(false), Instant::now());
    let mut receiver = Receiver::new(&store, RETENTION, &stopping);
    assert!(receiver.is_intact(&offer, &grumpy(), now));
    assert!(!receiver.is_intact(&offer, &"doc".parse().unwrap(), now));
    let mut file = store.open_temp(&offer.name, false).unwrap();
    let modified = file.metadata().unwrap().modified().unwrap();
    file.write_all(b"rot").unwrap();
    file.set_modified(modified).unwrap();
    assert!(receiver.is_intact(&offer, &grumpy(), now), "not read again");
    assert!(!receiver.is_intact(&offer, &grumpy(), now + DIGEST_LIFETIME));
}

#[test]
fn check_understands_agents_of_earlier_releases() {
    let dir = tempfile::tempdir().unwrap();
    let (_, offer) = master(dir.path(), 0, 1000);
    assert!(!serde_json::to_string(&offer).unwrap().contains("check"));
    for (response, copy) in [
        ("\"kept\"\n", CopyState::IntactLegacy),
        ("{\"from\":0}\n", CopyState::Missing),
    ] {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        thread::scope(|scope| {
            scope.spawn(|| {
                let (mut stream, _) = listener.accept().unwrap();
                read_message::<Offer>(&mut stream, IO_TIMEOUT).unwrap();
                stream.write_all(response.as_bytes()).unwrap();
            });
            assert_eq!(check(listener.local_addr().unwrap(), &offer).unwrap(), copy);
        });
    }
}

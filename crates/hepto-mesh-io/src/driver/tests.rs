//! Tests of complete drivers in a private network namespace, with real sockets, real gossip on real
//! overlay addresses, and a mock tunnel. Needs root and iproute2.

mod network;

use std::fs;

use hepto_diagnostic::Code;
use rustix::mount::{MountFlags, MountPropagationFlags, mount, mount_change};
use rustix::thread::{UnshareFlags, unshare_unsafe};

use self::network::Network;
use super::*;
use crate::testing::with_timeout;
use hepto_mesh::core::AnchorState;

#[tokio::test]
async fn as_root_two_nodes_connect_and_gossip() {
    let network = Network::new();
    let mars = network.home("mars", 1, &[]);
    let venus = network.home("venus", 2, &[1]);
    mars.wait_for_sessions(&["venus"]).await;
    venus.wait_for_sessions(&["mars"]).await;
    venus
        .wait_for_state("both are in the hosts list, venus first", |state| {
            state.hosts == ["venus", "mars"]
        })
        .await;
    mars.wait_for_gossip("venus").await;
    venus.wait_for_gossip("mars").await;
    venus
        .wait_for_report("the anchor responds", |report| {
            report.core.anchors[0].state == AnchorState::Responsive
        })
        .await;
}

#[tokio::test]
async fn as_root_three_nodes_connect_through_one_anchor() {
    let network = Network::new();
    let homes = [
        network.home("mars", 1, &[]),
        network.home("venus", 2, &[1]),
        network.home("earth", 3, &[1]),
    ];
    for home in &homes {
        let mut others = vec!["earth", "mars", "venus"];
        others.retain(|name| *name != home.name());
        home.wait_for_sessions(&others).await;
        for other in others {
            home.wait_for_gossip(other).await;
        }
    }
}

#[tokio::test]
async fn as_root_new_address_propagates_to_peer() {
    let network = Network::new();
    let mars = network.home("mars", 1, &[]);
    let venus = network.home("venus", 2, &[1]);
    mars.wait_for_gossip("venus").await;
    venus.wait_for_gossip("mars").await;
    // The address does not exist on this network, so venus can only learn it from mars's record.
    let moved: IpAddr = "203.0.113.9".parse().unwrap();
    let addresses = vec!["198.51.100.1".parse().unwrap(), moved];
    mars.command(Command::Update(Update::Addresses(addresses)));
    venus
        .wait_for_report("mars's new address", |report| {
            let endpoints = report
                .core
                .members
                .iter()
                .flat_map(|member| &member.endpoints);
            endpoints
                .into_iter()
                .any(|endpoint| endpoint.address.ip() == moved)
        })
        .await;
}

#[tokio::test]
async fn as_root_save_command_persists_new_peer() {
    let network = Network::new();
    let _mars = network.home("mars", 1, &[]);
    let venus = network.home("venus", 2, &[1]);
    venus.wait_for_sessions(&["mars"]).await;
    let (sender, saved) = oneshot::channel();
    venus.command(Command::Save(sender));
    saved.await.unwrap();
    let directory = venus.directory().join("mesh/book");
    let store = fs::read(directory).unwrap();
    assert!(store.windows(4).any(|name| name == b"mars"));
}

#[tokio::test]
async fn as_root_restart_reconnects_from_peer_store_without_anchor() {
    let network = Network::new();
    let mars = network.home("mars", 1, &[]);
    let venus = network.home("venus", 2, &[1]);
    venus.wait_for_sessions(&["mars"]).await;
    let starts = venus.report().await.core.own.sequence.start;
    let directory = venus.stop().await;
    assert!(
        directory.path().join("mesh/book").exists(),
        "the peer store was saved"
    );
    // Restart without anchors, using only the peer store. The start counter increases.
    let venus = network.home_in(directory, "venus", 2, &[]);
    venus.wait_for_sessions(&["mars"]).await;
    assert_eq!(venus.report().await.core.own.sequence.start, starts + 1);
    drop(mars);
}

#[tokio::test]
async fn as_root_foreign_overlay_key_is_counted_and_rejected() {
    let network = Network::new();
    let mars = network.home("mars", 1, &[]);
    let foreign = network.home_with_foreign_key("venus", 2, &[1]);
    mars.wait_for_report("foreign envelopes are counted", |report| {
        report.inbox.foreign_key > 0
    })
    .await;
    mars.wait_for_state("the main loop gets a notice", |state| {
        state.notices.contains(&Code::W_MESH_FOREIGN_KEY)
    })
    .await;
    assert!(mars.report().await.core.members.is_empty());
    assert!(foreign.report().await.core.members.is_empty());
}

#[tokio::test]
async fn as_root_corrupt_peer_store_is_quarantined_and_rebuilt() {
    let network = Network::new();
    let mars = network.home("mars", 1, &[]);
    let directory = tempfile::tempdir().unwrap();
    let mesh = directory.path().join("mesh");
    fs::create_dir(&mesh).unwrap();
    fs::write(mesh.join("book"), b"hepto book v1\0 and no more").unwrap();
    let venus = network.home_in(directory, "venus", 2, &[1]);
    venus.wait_for_sessions(&["mars"]).await;
    let directory = venus.stop().await;
    assert!(directory.path().join("mesh/book.damaged").exists());
    let store = fs::read(directory.path().join("mesh/book")).unwrap();
    let saved = Saved::decode(&store, &network.cluster()).unwrap();
    assert_eq!(saved.members.len(), 1);
    drop(mars);
}

#[tokio::test]
async fn as_root_read_only_disk_is_reported_and_tolerated() {
    let network = Network::new();
    let mars = network.home("mars", 1, &[]);
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().to_owned();
    // The mount is visible only to the mesh thread and disappears with it.
    let read_only = move || {
        // SAFETY: a new mount namespace only changes path resolution for this thread, which has not
        // opened any files yet.
        #[allow(unsafe_code)]
        unsafe { unshare_unsafe(UnshareFlags::NEWNS) }?;
        mount_change(
            "/",
            MountPropagationFlags::PRIVATE | MountPropagationFlags::REC,
        )?;
        mount("tmpfs", path.join("mesh"), "tmpfs", MountFlags::RDONLY, c"")?;
        Ok(())
    };
    let venus = network.home_with(directory, "venus", 2, &[1], read_only);
    venus
        .wait_for_report("the disk error is in the report", |report| {
            report
                .disk
                .as_ref()
                .is_some_and(|disk| disk.code() == Code::E_MESH_FILE_READONLY)
        })
        .await;
    venus.wait_for_sessions(&["mars"]).await;
    drop(mars);
}

#[tokio::test]
async fn spawn_fails_if_namespace_cannot_be_entered() {
    let directory = tempfile::tempdir().unwrap();
    let (_inbox, receiver) = inbox();
    let denied = || Err(io::Error::from(io::ErrorKind::PermissionDenied));
    let settings = Network::settings(directory.path(), "mars", 1, &[]);
    let identity =
        Identity::load_or_create(&directory.path().join("identity"), &mut network::rng()).unwrap();
    let error = spawn(
        settings,
        identity,
        receiver,
        Box::new(|_, _, _| Ok(())),
        Box::new(denied),
    )
    .err()
    .unwrap();
    assert_eq!(error.code(), Code::E_MESH_ENTER);
}

/// Builds a driver whose event channel has a capacity of one.
fn driver_with_one_event_slot() -> (
    run::Driver,
    mpsc::UnboundedSender<Command>,
    mpsc::Receiver<Event>,
    tempfile::TempDir,
) {
    let directory = tempfile::tempdir().unwrap();
    let settings = Network::settings(directory.path(), "mars", 1, &[]);
    let core = core::Settings {
        keys: settings.key.derive(&settings.cluster),
        operator: None,
        cluster: settings.cluster,
        node: settings.node,
        masters: settings.masters,
        prefixes: settings.prefixes.clone(),
        port: settings.port,
        mtu: settings.mtu,
        anchors: Vec::new(),
        endpoints: Vec::new(),
        restored: 0,
        relay: None,
    };
    let identity = Identity::generate(&mut network::rng());
    let core = Core::new(
        core,
        identity,
        Saved::default(),
        [1; 8],
        [2; 32],
        Instant::now(),
    );
    let (_, receiver) = inbox();
    let (commands, commands_rx) = mpsc::unbounded_channel();
    let (events_tx, events) = mpsc::channel(1);
    let store = PeerStoreFile::open(directory.path()).unwrap();
    let send: SendFn = Box::new(|_, _, _| Ok(()));
    let driver = run::Driver::new(
        core,
        settings.prefixes,
        store,
        receiver,
        send,
        commands_rx,
        events_tx,
    );
    (driver, commands, events, directory)
}

#[tokio::test]
async fn event_backlog_keeps_order_and_does_not_block_commands() {
    let (mut driver, commands, mut events, _directory) = driver_with_one_event_slot();
    for attempt in 0..200 {
        driver.emit(Event::Effect(Effect::Attempt(attempt)));
    }
    let main = async move {
        // The main loop consumes no events and still gets a response.
        let (reply, report) = oneshot::channel();
        commands.send(Command::Report(reply)).unwrap();
        with_timeout("a report", report).await.unwrap();
        for expected in 0..200 {
            let event = with_timeout("an event", events.recv()).await;
            assert!(
                matches!(event, Some(Event::Effect(Effect::Attempt(attempt))) if attempt == expected),
                "{event:?}"
            );
        }
    };
    let ((), ()) = tokio::join!(driver.run(None), main);
}

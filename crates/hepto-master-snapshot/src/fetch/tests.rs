//! Listing and downloading over loopback.

use std::fs;

use hepto_rpc::STREAM_PORT;
use hepto_rpc::testing::Loopback;

use super::*;

fn master() -> NodeName {
    "master".parse().unwrap()
}

fn stored(generation: u64, second: u64) -> Stored {
    let made = Timestamp(1_800_000_000 + second);
    Stored {
        name: store::name(&master(), made),
        size: 40_000,
        made,
        generation,
    }
}

fn listing(snapshots: &[Stored]) -> Listing {
    Listing {
        reaches_master: false,
        snapshots: snapshots.to_vec(),
    }
}

#[test]
fn member_downloads_snapshots_and_nothing_else() {
    let directory = tempfile::tempdir().unwrap();
    let network = Loopback::start();
    let store = MasterSnapshotStore::for_node(directory.path());
    let route = network.route("agent");
    assert!(list(route, &master()).unwrap_err().is_unsupported());
    serve(Some(store.clone()), &network.server);
    network.wait_for(STREAM_PORT);
    let empty = list(route, &master()).unwrap();
    assert!(empty.reaches_master && empty.snapshots.is_empty());
    assert!(
        !list(route, &"unknown".parse().unwrap())
            .unwrap()
            .reaches_master
    );

    let mut snapshot = stored(0, 1);
    let mut received = Vec::new();
    let bytes: Vec<_> = (0..snapshot.size)
        .map(|index| (index % 249) as u8)
        .collect();
    store.create_dir().unwrap();
    for name in [&snapshot.name, ".datastore", "../key"] {
        fs::write(store.path(name), &bytes).unwrap();
    }
    assert_eq!(list(route, &master()).unwrap().snapshots, [stored(0, 1)]);
    download(route, &snapshot, &mut received).unwrap();
    assert!(received == bytes);
    let full = download(route, &snapshot, &mut &mut [0; 10][..]);
    assert!(matches!(full, Err(DownloadError::Write(_))));
    fs::write(store.path(&snapshot.name), &bytes[1..]).unwrap();
    for name in [
        &stored(0, 1).name,
        &stored(0, 2).name,
        ".datastore",
        "../key",
    ] {
        snapshot.name = name.into();
        let result = download(route, &snapshot, &mut received);
        assert!(matches!(result, Err(DownloadError::Peer(_))), "{name}");
    }
}

#[test]
fn invalid_and_excess_entries_are_dropped() {
    let network = Loopback::start();
    let mut entries = vec![stored(0, 1); 100];
    entries[0].name = "../x".into();
    entries[1].made = Timestamp(u64::from(u32::MAX));
    network
        .server
        .handle(move |_call, _request: ListRequest| Ok(listing(&entries)));
    network.wait_for(STREAM_PORT);
    let listed = list(network.route("agent"), &master()).unwrap();
    assert_eq!(listed.snapshots, vec![stored(0, 1); MAX_LISTED - 2]);
}

#[test]
fn generation_outranks_the_clock() {
    let nodes: [NodeName; 2] = ["local", "another"].map(|name| name.parse().unwrap());
    let listings = [
        listing(&[stored(2, 1), stored(1, 900)]),
        listing(&[stored(2, 2), stored(2, 1)]),
    ];
    let expected = [(1, 2, 2), (0, 2, 1), (1, 2, 1), (0, 1, 900)]
        .map(|(node, generation, second)| (nodes[node].clone(), stored(generation, second)));
    assert_eq!(newest_first(nodes.iter().zip(&listings)), expected);
}

//! The decisions. `transfers` copies real blobs.

mod transfers;

use std::time::Duration;

use hepto_base::Timestamp;
use hepto_diagnostic::Code;
use hepto_volume::core::images::{has_all, is_preparing, obstacle, problems};
use hepto_volume::core::peers::Peers;
use hepto_volume::core::placement::World;
use hepto_volume::core::view::View;
use hepto_volume::model::image::{
    Digest, Image, ImageReport, Images, PullPolicy, Resolved, Unavailable, Usage, revision,
};
use hepto_volume::model::{Assignment, Entry, Lifecycle, Record, UNUSED_RETENTION, fixtures};
use serde_json::json;

use crate::blobs::{Blobs, architecture};
use crate::containerd::{Containerd, Target, parse_names, pin_name};
use crate::distributor::Tracker;
use crate::inventory::{Container, Inventory, merge, normalize};
use crate::keeper::{Context, Keeper};
use crate::plan::Action::{self, Download, Pin, Report, Tag};
use crate::plan::{Space, entries, plan};
use crate::requests::{ImageList, KeepImages};

const APP: &str = "localhost/app:1";

fn digest(number: u64) -> Digest {
    format!("sha256:{number:064x}").try_into().unwrap()
}

fn images(name: &str, usage: Usage, number: u64) -> Images {
    let resolved = Some(Resolved {
        digest: digest(number),
        architecture: architecture().into(),
    });
    [(
        name.into(),
        Image {
            resolved,
            ..Image::new(usage)
        },
    )]
    .into()
}

fn lists(usage: Usage, is_target: bool) -> KeepImages {
    let images = images(APP, usage, 1);
    let nodes = vec!["primary".into()];
    let list = ImageList {
        images,
        is_target,
        nodes,
        ..ImageList::default()
    };
    KeepImages {
        applications: [("blog".into(), list)].into(),
    }
}

/// Returns the actions and the removed names. The margin is 100 bytes, and image 1 is complete if
/// it has a name.
fn decide(
    lists: &KeepImages,
    names: &[(&str, u64, bool)],
    available: u64,
) -> (Vec<Action>, Vec<String>) {
    let is_complete = names.iter().any(|(_, number, _)| *number == 1);
    let names = names.iter().map(|&(name, number, is_temporary)| {
        (
            name.into(),
            Target {
                digest: digest(number),
                is_temporary,
            },
        )
    });
    let space = Space {
        size: 2000,
        available,
    };
    let pause = "pause".into();
    let plan = plan(
        entries(lists, Some(&pause)),
        names.collect(),
        space,
        &|_| is_complete,
        // 9 is an index with the same native manifest as 1.
        &|one, other| [one, other] == [&digest(9), &digest(1)],
    );
    let actions = plan.entries.into_iter().flat_map(|(_, actions)| actions);
    (
        actions.collect(),
        [plan.stale_tags, plan.unused_pins].concat(),
    )
}

fn record() -> Record {
    let assignment = Assignment {
        backup_nodes: vec!["backup".into()],
        interval: Some(Duration::from_secs(900)),
        ..Assignment::new(fixtures::claim("data"), "primary")
    };
    let volumes = [(assignment.id(), Entry::new(assignment, None))].into();
    Record {
        volumes,
        images: images(APP, Usage::Stateful, 1),
        ..Record::default()
    }
}

#[test]
fn names_are_normalized_and_bad_ones_rejected() {
    for (name, expected) in [
        ("redis", "docker.io/library/redis:latest"),
        ("index.docker.io/redis:8", "docker.io/library/redis:8"),
        ("gitea/gitea:1.2", "docker.io/gitea/gitea:1.2"),
        ("localhost:5000/app", "localhost:5000/app:latest"),
        ("a.test/b:1@sha256:ab", "a.test/b@sha256:ab"),
    ] {
        assert_eq!(normalize(name).unwrap(), expected);
    }
    assert_eq!(["", "--a.b/c", "a b"].map(normalize), [None, None, None]);
    assert!(Digest::try_from(format!("sha256:../{:061}", 0)).is_err());
}

#[test]
fn inventory_covers_templates_and_ignores_the_policy_of_finished_pods() {
    let container = |image| json!([{ "name": "a", "image": image, "imagePullPolicy": "Always" }]);
    let template = |image| json!({ "spec": { "initContainers": container(image) } });
    let mut inventory = Inventory::default();
    inventory.add(
        &json!({ "spec": { "template": template("localhost/a"), "volumeClaimTemplates": [{}] } }),
    );
    inventory.add(
        &json!({ "spec": { "jobTemplate": { "spec": { "template": template("localhost/b") } } } }),
    );
    let status =
        json!({ "phase": "Succeeded", "containerStatuses": [{ "name": "a", "imageID": "x" }] });
    for node in ["other", "primary"] {
        inventory.add(&json!({ "spec": { "nodeName": node, "containers": container("localhost/c:1") }, "status": status }));
        assert_eq!(inventory.source("localhost/c:1", &["primary"]), Some(node));
    }
    let found = inventory
        .images
        .values()
        .map(|image| (image.usage, image.policy == PullPolicy::Always));
    assert!(found.eq([
        (Usage::Stateful, true),
        (Usage::Stateless, true),
        (Usage::Stateless, false)
    ]));
}

#[test]
fn previous_versions_are_limited_in_number_and_age() {
    let mut list = images("pause:1", Usage::Pause, 9);
    for version in 1..=5 {
        list = merge(
            &list,
            images(&format!("app:{version}"), Usage::Stateful, version),
            Timestamp(version),
        );
    }
    assert!(
        list.keys()
            .eq(["app:2", "app:3", "app:4", "app:5", "pause:1"])
    );
    // As when the primary is offline.
    let unresolved = Images::from([("app:5".into(), Image::new(Usage::Stateful))]);
    assert_eq!(merge(&list, unresolved.clone(), Timestamp(6)), list);
    let later = merge(&list, unresolved, Timestamp(5) + UNUSED_RETENTION);
    assert!(later.keys().eq(["app:4", "app:5", "pause:1"]));
}

#[test]
fn image_is_tagged_only_where_the_application_runs() {
    let pin = pin_name(&digest(1));
    let [spare, active] = [false, true].map(|is_target| lists(Usage::Stateful, is_target));
    let pinned = (pin.as_str(), 1, false);
    assert_eq!(decide(&spare, &[], 100).0, [Download]);
    assert_eq!(decide(&spare, &[(APP, 1, false)], 100), (vec![Pin], vec![]));
    assert_eq!(decide(&spare, &[pinned], 100), (vec![], vec![]));
    assert_eq!(decide(&active, &[pinned], 100).0, [Tag]);
    assert_eq!(decide(&spare, &[pinned, (APP, 1, true)], 100).1, [APP]);
    assert_eq!(
        decide(&KeepImages::default(), &[pinned, (APP, 1, false)], 100).1,
        [pin.as_str()]
    );
}

#[test]
fn tag_of_another_image_is_not_replaced() {
    let pin = pin_name(&digest(1));
    let mut active = lists(Usage::Stateful, true);
    let pinned = (pin.as_str(), 1, false);
    let conflict = || Report(Unavailable::TagConflict);
    assert_eq!(
        decide(&active, &[pinned, (APP, 2, false)], 100),
        (vec![conflict()], vec![])
    );
    assert_eq!(decide(&active, &[pinned, (APP, 9, false)], 100).0, []);
    assert_eq!(
        decide(&active, &[pinned, (APP, 2, true)], 100),
        (vec![Tag], vec![APP.into()])
    );
    let other = ImageList {
        images: images(APP, Usage::Stateful, 2),
        ..active.applications["blog"].clone()
    };
    active.applications.insert("wiki".into(), other);
    assert_eq!(
        decide(&active, &[pinned, (APP, 2, true)], 100),
        (vec![conflict(), Pin], vec![])
    );
    assert_eq!(decide(&active, &[pinned], 100).0, [Tag, conflict(), Pin]);
    assert_eq!(
        decide(&lists(Usage::Pause, true), &[("pause", 2, false)], 100).0,
        [Pin]
    );
}

#[test]
fn tag_that_was_pulled_again_is_no_longer_temporary() {
    let row = |name, number| {
        format!(
            "{name} type {} 2.1 MiB linux/amd64 a=b,hepto-node/tagged={}\n",
            digest(number),
            digest(1)
        )
    };
    let names = parse_names(&format!("REF TYPE DIGEST\n{}{}", row("a", 1), row("b", 2)));
    assert!(
        names
            .values()
            .map(|target| target.is_temporary)
            .eq([true, false])
    );
}

#[test]
fn images_are_released_before_the_eviction_threshold_and_previous_versions_first() {
    let pin = pin_name(&digest(1));
    for (usage, is_target, lowest) in [
        (Usage::Previous(Timestamp(0)), false, 100),
        (Usage::Stateful, false, 50),
        (Usage::Stateful, true, 6),
    ] {
        let lists = lists(usage, is_target);
        let released = |available| decide(&lists, &[(&pin, 1, false)], available).1.len();
        assert_eq!([lowest, lowest - 1].map(released), [0, 1]);
        assert_eq!(
            decide(&lists, &[], 2 * lowest - 1).0,
            [Report(Unavailable::NoSpace)]
        );
    }
}

#[test]
fn node_keeps_the_digests_that_a_restored_master_lacks() {
    let original = lists(Usage::Stateful, false);
    let mut kept = original.clone();
    let mut new = original.clone();
    for images in [
        Images::new(),
        [(APP.into(), Image::new(Usage::Stateful))].into(),
    ] {
        new.applications.get_mut("blog").unwrap().images = images;
        kept.replace(new.clone());
        assert_eq!(kept, original);
    }
    assert!(kept.may_read("primary", &digest(1)));
    assert!(!kept.may_read("other", &digest(1)) && !kept.may_read("primary", &digest(2)));
}

#[test]
fn lists_last_as_long_as_the_backups_and_other_nodes_get_only_what_they_run() {
    let mut record = record();
    let mut tracker = Tracker::default();
    record.images.extend(images("cache", Usage::Stateless, 2));
    let container = Container {
        node: "host".into(),
        image: "cache".into(),
        image_id: String::new(),
    };
    tracker.containers.insert(container, Duration::ZERO);
    let mut summary = |lifecycle, seconds| {
        record
            .volumes
            .values_mut()
            .for_each(|entry| entry.assignment.lifecycle = lifecycle);
        let lists = tracker
            .lists(&record, Duration::from_secs(seconds))
            .into_values();
        lists
            .map(|list| (list.images.len(), list.is_target))
            .collect::<Vec<_>>()
    };
    assert_eq!(
        summary(Lifecycle::Bound, 0),
        [(2, false), (1, false), (2, true)]
    );
    assert_eq!(
        summary(Lifecycle::Deleted(Timestamp(0)), 3600),
        [(2, false), (2, true)]
    );
    assert_eq!(summary(Lifecycle::Expired, 3600), []);
}

#[test]
fn missing_image_is_an_obstacle_only_if_no_registry_can_help() {
    use PullPolicy::{Always, IfNotPresent, Never};
    use Unavailable::{Architecture, Copying, NoSpace};
    let hint = Some(Code::W_IMAGE_RECOVERY);
    let warning = Some(Code::W_IMAGE_MISSING);
    for (policy, reason, is_obstacle, code) in [
        (IfNotPresent, None, false, None),
        (Always, None, false, hint),
        (Never, Some(Copying), false, hint),
        (IfNotPresent, Some(NoSpace), false, warning),
        (Never, Some(NoSpace), true, warning),
        (IfNotPresent, Some(Architecture), true, hint),
    ] {
        let mut record = record();
        let mut view = View::default();
        let mut peers = Peers::default();
        record.images.get_mut(APP).unwrap().policy = policy;
        let unavailable = reason
            .iter()
            .map(|reason| (APP.into(), reason.clone()))
            .collect();
        let report = ImageReport {
            revision: revision(&record.images),
            is_tagged: true,
            unavailable,
        };
        view.records.insert("blog".into(), record);
        for (node, report) in [
            ("backup", json!({ "images": { "blog": report } })),
            ("old", json!({})),
        ] {
            peers.0.entry(node.into()).or_default().report =
                serde_json::from_value(report).unwrap();
        }
        let world = World {
            view: &view,
            peers: &peers,
            now: fixtures::at(0, 0),
        };
        assert_eq!(
            obstacle(world, "blog", "backup").is_some(),
            is_obstacle,
            "{reason:?}"
        );
        assert_eq!(
            problems(world, "blog").pop().map(|problem| problem.code()),
            code
        );
        assert_eq!(has_all(world, "blog", "backup"), reason.is_none());
        assert_eq!(
            is_preparing(world, "blog", "backup"),
            reason == Some(Copying)
        );
        assert!(!is_preparing(world, "blog", "old") && obstacle(world, "blog", "old").is_none());
    }
}

#[test]
fn moved_container_needs_a_lookup_only_if_its_image_may_differ() {
    let container = |node: &str, image_id: &str| Container {
        node: node.into(),
        image: APP.into(),
        image_id: image_id.into(),
    };
    let recorded = record().images;
    let mut tracker = Tracker::default();
    tracker
        .containers
        .insert(container("old", "a"), Duration::ZERO);
    for (id, expected) in [("", false), ("a", false), ("b", true)] {
        assert_eq!(
            tracker.needs_lookup(&container("new", id), &recorded),
            expected
        );
        assert!(tracker.needs_lookup(&container("new", id), &Images::new()));
    }
    tracker
        .containers
        .insert(container("old", "b"), Duration::ZERO);
    assert!(tracker.needs_lookup(&container("new", "a"), &recorded));
}

#[test]
fn keeper_lists_again_only_for_a_newly_active_tag_or_before_a_change() {
    let directory = tempfile::tempdir().unwrap();
    let log = directory.path().join("log");
    let image = digest(1);
    let pin = pin_name(&image);
    let script = format!("echo $2 >>{log:?}; echo {APP} type {image}; echo {pin} type {image}");
    let context = Context {
        containerd: Containerd {
            command: vec!["/bin/sh".into(), "-c".into(), script],
            blobs: Blobs(directory.path().join("blobs")),
            pause: None,
            snapshotter: String::new(),
            is_cancelled: &|| false,
        },
        staging: Blobs(directory.path().join("staging")),
        space: &|| Space {
            size: 2000,
            available: 1000,
        },
        route: &|_| None,
        publish: &drop,
        is_outdated: &|| false,
    };
    let mut keeper = Keeper::default();
    let mut commands = |lists: &KeepImages| {
        std::fs::write(&log, "").unwrap();
        keeper.reconcile(&context, lists).unwrap();
        std::fs::read_to_string(&log).unwrap()
    };
    assert_eq!(commands(&lists(Usage::Stateful, false)), "list\n");
    let mut active = lists(Usage::Stateful, true);
    assert_eq!(commands(&active), "list\n");
    let list = active.applications["blog"].clone();
    active.applications.insert("wiki".into(), list);
    assert_eq!(commands(&active), "");
    assert_eq!(commands(&KeepImages::default()), "list\nremove\n");
}

//! The problems come from the catalog, which declares their subjects and causes.

use std::time::Duration;

use hepto_base::Seconds;
use hepto_diagnostic::{Diagnostic, Exit, Text, diagnostic};

use crate::testing::{after_return, forty_applications, inventory, summary};
use crate::{ClusterStatus, Node, NodeState, Problem, Volume};

const FAILOVER: &str = "`hepto-node volume failover --all-from sleepy`";

fn status(nodes: &[Node]) -> ClusterStatus {
    ClusterStatus::new("labo", "grumpy", nodes.into())
}

fn report(node: &mut Node, problems: impl IntoIterator<Item = Diagnostic>) {
    for problem in problems {
        summary(node).problems.push(Problem::from(&problem));
    }
}

fn codes(nodes: &[Node]) -> Vec<String> {
    let status = status(nodes);
    let groups = status.groups();
    let grouped = groups.iter().flat_map(|group| group.problems()).count();
    assert_eq!(grouped, status.distinct_problems().len());
    groups
        .into_iter()
        .map(|group| group.headline.code)
        .collect()
}

fn change_volumes(nodes: &mut [Node], change: impl FnMut(&mut Volume)) {
    inventory(nodes).volumes_mut().for_each(change);
}

fn missing_backups(node: &str, application: &str) -> [Diagnostic; 5] {
    let volume = format!("{application}/data");
    let primary = "grumpy";
    let error = "timed out";
    let age = Duration::from_secs(3000);
    [
        diagnostic!(W_BACKUP_FAILED::remote, application, node, error),
        diagnostic!(W_VOLUME_DEGRADED::failed, volume, node, primary, error),
        diagnostic!(W_VOLUME_DEGRADED::previous, volume, node, primary),
        diagnostic!(W_VOLUME_LATE::old, volume, node, primary, age),
        diagnostic!(W_VOLUME_LATE::none, volume, node, primary),
    ]
}

fn lost_home() -> Vec<Node> {
    let mut nodes = forty_applications();
    nodes[2].state = NodeState::Offline;
    nodes[2].offline_s = Some(Seconds(100));
    nodes
}

#[test]
fn lost_home_is_one_problem_that_starts_with_the_command() {
    let mut nodes = lost_home();
    let node = "sleepy";
    for index in 0..20 {
        let namespace = format!("app{index:02}");
        let host = format!("{namespace}.example.org");
        let volume = format!("{namespace}/data");
        let application = format!("app{}", index + 20);
        let cause = diagnostic!(W_VOLUME_FAILOVER::backup_node, node);
        report(&mut nodes[0], missing_backups(node, &application));
        report(
            &mut nodes[0],
            [
                diagnostic!(W_SITE_WAITING, host, node, namespace),
                diagnostic!(W_VOLUME_LATE::none, volume, node = "happy", primary = node),
                diagnostic!(W_IMAGE_RECOVERY::copying, application, node),
                diagnostic!(
                    W_VOLUME_FAILOVER::summary,
                    application,
                    cause = cause.message(),
                    fix = "wait"
                )
                .with_cause(&cause),
                diagnostic!(W_SNAPSHOT_COPIES::too_few, count = 1, wanted = 2),
                diagnostic!(W_NOTIFY_SYNC, node, error = "timed out"),
            ],
        );
    }
    assert_eq!(codes(&nodes), ["W-CLUSTER-NODE"]);
    let status = status(&nodes);
    let text = status.text();
    println!("{text}");
    let lines: Vec<&str> = text.lines().collect();
    assert!(lines.len() <= 40);
    assert!(lines[2].contains("sleepy is offline") && lines[2].ends_with("and 14 more"));
    assert!(lines[3].ends_with(FAILOVER));
    assert!(text.contains("applications: 20 of 40 healthy, 20 on offline nodes"));
    assert_eq!(status.check(), Some(Exit::Unreached));
    let all = status.full_text();
    assert_eq!(all.matches("[W-SITE-WAITING]").count(), 20);
    assert!(all.contains("app39/files") && all.contains("app39.example.org"));
}

#[test]
fn outage_explains_its_sites_while_kubernetes_still_reports_the_node_as_ready() {
    let mut nodes = lost_home();
    let down = |namespace: &str| {
        diagnostic!(
            W_SITE_DOWN::no_pod,
            host = format!("{namespace}.example.org"),
            namespace,
            service = "web",
            kind = "Ingress"
        )
    };
    report(&mut nodes[0], [down("app00"), down("app19")]);
    assert_eq!(codes(&nodes), ["W-CLUSTER-NODE"]);
    report(&mut nodes[0], [down("app20")]);
    assert_eq!(codes(&nodes), ["W-CLUSTER-NODE", "W-SITE-DOWN"]);
}

#[test]
fn outage_hides_no_problem_that_needs_its_own_action() {
    let mut nodes = lost_home();
    let volume = "app30/data";
    report(
        &mut nodes[0],
        [
            diagnostic!(W_VOLUME_DEGRADED::damaged, volume, node = "sleepy"),
            diagnostic!(
                W_VOLUME_STUCK,
                operation = "move",
                application = "app01",
                nodes = "sleepy"
            ),
            diagnostic!(
                W_VOLUME_LATE::none,
                volume,
                node = "happy",
                primary = "sleepy-2"
            ),
        ],
    );
    let failed = diagnostic!(
        W_BACKUP_FAILED::local,
        application = "app31",
        node = "sleepy",
        error = "a path is unreadable"
    );
    report(&mut nodes[0], [failed]);
    for (node, count) in [("grumpy", 5), ("sleepy", 6)] {
        let capacity = diagnostic!(
            W_VOLUME_CAPACITY,
            node,
            application = "a",
            applications = "a"
        );
        report(&mut nodes[0], [capacity]);
        assert_eq!(codes(&nodes).len(), count);
    }
}

#[test]
fn failover_is_offered_only_where_it_would_work() {
    let text = |change: fn(&mut [Node])| {
        let mut nodes = lost_home();
        change(&mut nodes);
        status(&nodes).text()
    };
    let slow = text(|nodes| nodes[2].state = NodeState::Unresponsive);
    let reached_by_others = text(|nodes| nodes[2].offline_s = Some(Seconds(600)));
    let no_quorum = text(|nodes| nodes[2].master = true);
    assert!(no_quorum.contains("hepto-node master recover"));
    let blocked = text(|nodes| change_volumes(nodes, |volume| volume.blocked = true));
    assert!(blocked.contains("cannot restart"));
    let automatic = text(|nodes| change_volumes(nodes, |volume| volume.automatic = true));
    let isolated = text(|nodes| nodes[1].state = NodeState::Offline);
    for text in [
        slow,
        isolated,
        reached_by_others,
        no_quorum,
        blocked,
        automatic,
    ] {
        assert!(!text.contains("volume failover"), "{text}");
    }
    let forced = text(|nodes| change_volumes(nodes, |volume| volume.needs_force = true));
    assert!(forced.contains(FAILOVER) && forced.contains("--force"));
    let stopped = text(|nodes| {
        nodes[2].state = NodeState::Unresponsive;
        inventory(nodes).applications[0].ready_pods = 0;
    });
    assert!(stopped.contains(FAILOVER));
}

#[test]
fn nodes_of_one_home_are_one_problem() {
    let mut nodes = lost_home();
    nodes[1].home = "sleepy".into();
    for state in [NodeState::Offline, NodeState::Unresponsive] {
        nodes[1].state = NodeState::Offline;
        nodes[2].state = state;
        assert_eq!(codes(&nodes), ["W-CLUSTER-NODE"]);
    }
}

#[test]
fn returned_home_is_one_problem_with_the_commands_that_remain() {
    let mut nodes = forty_applications();
    report(&mut nodes[0], after_return());
    report(&mut nodes[0], missing_backups("sleepy", "app00"));
    for (primary, needs_failback) in [("happy", true), ("sleepy", false)] {
        change_volumes(&mut nodes, |volume| volume.primary = primary.into());
        assert_eq!(codes(&nodes), ["W-VOLUME-DIVERGED"]);
        let text = status(&nodes).text();
        assert!(text.contains("20 applications") && text.contains("discard --all-from sleepy`"));
        assert_eq!(text.contains("volume failback sleepy`"), needs_failback);
    }
}

#[test]
fn failovers_name_the_oldest_backup_and_emptied_paths() {
    let mut nodes = forty_applications();
    report(&mut nodes[0], after_return());
    summary(&mut nodes[0])
        .problems
        .retain(|problem| problem.hint);
    let time = "2026-01-01T00:00:00Z";
    report(
        &mut nodes[0],
        [diagnostic!(
            W_VOLUME_FAILED_OVER::excluded_paths,
            application = "app39",
            from = "sleepy",
            to = "grumpy",
            time,
            paths = "cache"
        )],
    );
    assert_eq!(codes(&nodes), ["W-VOLUME-FAILED-OVER"]);
    let text = status(&nodes).text();
    assert!(text.contains(time) && text.contains("paths of app39 started empty"));
    assert!(!text.contains("problem"), "{text}");
}

#[test]
fn full_backup_node_is_one_problem() {
    let mut nodes = forty_applications();
    let node = "happy";
    for application in ["app00", "app01"] {
        let volume = format!("{application}/data");
        report(
            &mut nodes[1],
            [diagnostic!(W_BACKUP_FULL, volume, limit = "no space")],
        );
        report(&mut nodes[0], missing_backups(node, application));
        report(
            &mut nodes[0],
            [
                diagnostic!(W_VOLUME_DEGRADED::full, volume, node),
                diagnostic!(W_VOLUME_DEGRADED::disk, volume, node),
            ],
        );
    }
    assert_eq!(codes(&nodes), ["W-BACKUP-FULL"]);
    assert!(status(&nodes).text().contains("problem on happy: "));
}

#[test]
fn sites_follow_their_workloads_and_workloads_their_disk() {
    let mut nodes = forty_applications();
    for (namespace, cause) in [
        ("app00", "quota"),
        ("app01", "quota"),
        ("app02", "quota"),
        ("app03", "memory"),
    ] {
        let host = format!("{namespace}.example.org");
        let cause = Text::verbatim(cause);
        report(
            &mut nodes[0],
            [
                diagnostic!(
                    W_SITE_DOWN::no_pod,
                    host,
                    namespace,
                    service = "web",
                    kind = "Ingress"
                ),
                diagnostic!(
                    W_WORKLOAD_CRASHING::not_recovered,
                    namespace,
                    name = "web",
                    cause
                ),
            ],
        );
    }
    assert_eq!(codes(&nodes), ["W-WORKLOAD-CRASHING"; 2]);
    let text = status(&nodes).text();
    assert!(text.contains("likewise: app01/web, app02/web\n"), "{text}");
    assert!(text.contains("app03.example.org is down"));

    let applications = "app00, app01, app02, app03";
    let impact = hepto_diagnostic::text!(volume_disk_impact, applications);
    let recovery = Text::verbatim("");
    report(
        &mut nodes[0],
        [diagnostic!(
            E_VOLUME_DISK::unmounted,
            disk = "/srv",
            node = "sleepy",
            applications,
            impact,
            recovery
        )],
    );
    assert_eq!(codes(&nodes), ["E-VOLUME-DISK"]);
}

#[test]
fn long_tables_show_only_what_needs_attention() {
    let mut nodes = forty_applications();
    inventory(&mut nodes).applications[33].ready_pods = 0;
    inventory(&mut nodes).applications[34].volumes[1]
        .backups
        .clear();
    inventory(&mut nodes).sites[35].certificate = Some("expiring".into());
    let text = status(&nodes).text();
    for part in [
        "38 of 40 healthy",
        "app33",
        "NO BACKUP",
        "app35.example",
        "--all",
    ] {
        assert!(text.contains(part), "{text}");
    }
    assert!(!text.contains("app00"), "{text}");
}

#[test]
fn prediction_for_a_home_has_one_command_and_the_time_of_the_last_application() {
    let mut nodes = forty_applications();
    inventory(&mut nodes).applications[7].volumes[0].estimate_s = Some(Seconds(115));
    let status = status(&nodes);
    let groups = status.loss_groups(&status.homes[2]);
    assert_eq!(groups[0].members.len(), 20);
    let fix = groups[0].headline.fix.as_ref().unwrap();
    assert!(fix.ends_with(&format!("{FAILOVER} (about 2 min)")), "{fix}");
}

#[test]
fn size_beyond_the_supported_one_is_reported() {
    let mut inventory = crate::Inventory::default();
    for (applications, hosts, expected) in [(100, 256, 0), (101, 256, 1), (101, 257, 2)] {
        inventory
            .applications
            .resize_with(applications, Default::default);
        inventory.sites.resize_with(hosts, Default::default);
        assert_eq!(crate::size::problems(&inventory).len(), expected);
    }
}

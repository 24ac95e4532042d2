//! PostgreSQL in three homes, with CloudNativePG's real operator, three masters and 40 ms between homes.

mod asynchronous;
mod database;
mod outages;
mod relocation;
mod restores;

use std::fs;
use std::time::Duration;

use anyhow::{Context, Result};
use hepto_tests::{Node, NodeSpec, SlowLink};

use self::database::Database;
use crate::cluster::Cluster;
use crate::node::data_dir;
use crate::replication::homes;
use crate::report::{ROWS_ENV, Report, selected_rows};

/// A directory with the operator's binary `manager`, and its manifest.
const OPERATOR_ENV: &str = "HEPTO_CNPG";
/// A directory with the archives of `postgresql/images.sh`.
const IMAGES_ENV: &str = "HEPTO_CNPG_IMAGES";
pub const TIMEOUT: Duration = Duration::from_secs(2 * 3600);
const MASTERS: [&str; 3] = ["mars", "venus", "pluto"];
/// An agent in a fourth home. It starts when a row needs it.
const SPARE: &str = "saturn";
const ROUND_TRIP: Duration = Duration::from_millis(40);

type Scenario = fn(&mut Database<'_>) -> Result<String>;

/// The name, the expected result and the scenario of each row.
const ROWS: [(&str, &str, Scenario); 13] = [
    (
        "list",
        "volume list says that another instance takes over",
        restores::listed,
    ),
    (
        "rehearsal",
        "a rehearsal runs the database on its restored data",
        restores::rehearsed,
    ),
    (
        "dropped-table",
        "after a switchover, a restore gives every instance the same rows",
        restores::dropped_table,
    ),
    (
        "recreated",
        "one command brings the rows back into a Cluster that was applied again",
        restores::recreated,
    ),
    (
        "deleted",
        "a deleted namespace comes back although the operator is late",
        restores::deleted,
    ),
    (
        "short-outage",
        "an outage of 15 s causes no promotion",
        outages::short,
    ),
    (
        "cut-off",
        "the primary instance's home is cut off and returns: no confirmed commit is lost",
        outages::cut_off,
    ),
    (
        "lost-replica",
        "a replica's home is lost: writes continue, and one command replaces it",
        outages::lost_replica,
    ),
    (
        "lost-primary",
        "the home of the primary instance and the leading operator is lost: no confirmed commit is, \
         and a new home gets the third instance",
        outages::lost_primary,
    ),
    (
        "move",
        "the primary instance moves to a free home",
        relocation::moved,
    ),
    // These leave two asynchronous instances.
    (
        "replaced-primary",
        "the files of a replaced primary instance are kept as diverged data",
        asynchronous::replaced_primary,
    ),
    (
        "stale-replica",
        "a newer backup wins over a stale replica that the operator has promoted",
        asynchronous::stale_replica,
    ),
    // It replaces the cluster, so it is the last one.
    (
        "all-lost",
        "all homes are lost: the offline copy brings the rows back on one machine",
        relocation::rebuilt,
    ),
];

/// Runs the selected rows.
pub fn check(report: &mut Report) {
    if !report.require_path("PostgreSQL in three homes", "cnpg", OPERATOR_ENV) {
        return;
    }
    let mut cluster = create();
    let spare = cluster.nodes.pop();
    cluster.nodes.iter_mut().for_each(Node::start);
    cluster.wait_until_ready();
    homes::wait_until_ready(&cluster);
    let mut database = Database::install(&mut cluster, spare).expect("install the database");
    let names = ROWS.map(|(name, ..)| name).join(",");
    for row in selected_rows(&names) {
        let found = ROWS.iter().find(|(name, ..)| *name == row);
        let (_, what, scenario) =
            found.unwrap_or_else(|| panic!("{ROWS_ENV}: expected one of {names}"));
        report.check(what, || {
            scenario(&mut database).map_err(|error| format!("{error:#}"))
        });
    }
    match &cluster.nodes[..] {
        [rebuilt] => drop(rebuilt.run(&["stop"]).success()),
        _ => cluster.stop(report),
    }
}

/// The last node is the spare one.
fn create() -> Cluster {
    let settings = |mut spec: NodeSpec| {
        spec.masters = MASTERS.map(str::to_owned).into();
        spec.anchors = (1..=3)
            .map(|home| format!("2001:db8:77::1:{home}"))
            .collect();
        spec.with("backup", "space = \"8G\"")
    };
    let mut cluster = homes::create(homes::Provisioner::EnabledWithDns, settings);
    let spec = settings(cluster.lab.spec(4, SPARE));
    let home = cluster.home(4);
    cluster.add(&home, spec);
    for node in &cluster.nodes {
        provide_images(node).expect("copy the images");
        // Each packet crosses the uplinks of two homes.
        SlowLink::insert(&cluster.lab.internet, node.home(), ROUND_TRIP / 4);
    }
    cluster
}

fn provide_images(node: &Node) -> Result<()> {
    let archives = std::env::var_os(IMAGES_ENV).context("scripts/cluster.sh builds the images")?;
    let images = data_dir(node).join("agent/images");
    for archive in fs::read_dir(archives)? {
        let archive = archive?;
        fs::copy(archive.path(), images.join(archive.file_name()))?;
    }
    Ok(())
}

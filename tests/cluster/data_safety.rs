//! No command destroys the only copy of a file, and every prediction is true.
//!
//! The rows share three homes with the local-path provisioner: the master mars, venus and pluto.
//! Each row uses its own namespaces, and leaves all nodes online with their original settings.

mod application;
mod capacity;
mod deletion;
mod predictions;
mod protection;
mod retention;
mod rewind;
mod selection;

use std::time::Duration;

use anyhow::{Context, Result};

use crate::cluster::Cluster;
use crate::replication::homes::{self, Provisioner};
use crate::report::{ROWS_ENV, Report, selected_rows};

/// Timeout for all rows together.
pub const TIMEOUT: Duration = Duration::from_secs(2 * 3600);

struct Row {
    name: &'static str,
    expected: &'static str,
    /// Returns its observation.
    run: fn(&mut Cluster) -> Result<String>,
}

const ROWS: &[Row] = &[
    // First, because it needs an empty store on pluto.
    Row {
        name: "small-second-home",
        expected: "a second home with room for two of four applications ends no backups",
        run: protection::small_second_home,
    },
    Row {
        name: "bad-upgrade",
        expected: "a rollback offers the requested backup, and prints its undo",
        run: selection::bad_upgrade,
    },
    Row {
        name: "trial-claim",
        expected: "--before-deletion lists a trial and the real claim",
        run: selection::trial_claim,
    },
    Row {
        name: "explicit-fields",
        expected: "a manifest still applies after the restore of its namespace",
        run: selection::explicit_fields,
    },
    Row {
        name: "host-path",
        expected: "a host path blocks a move, also without a pod, until it is declared portable",
        run: predictions::host_path,
    },
    Row {
        name: "local-volume",
        expected: "a hand-written volume blocks a failover as predicted, and its pod returns",
        run: predictions::local_volume,
    },
    Row {
        name: "room-for-one",
        expected: "of two applications with room for one, the other waits and loses nothing",
        run: capacity::room_for_one,
    },
    Row {
        name: "tagged-directory",
        expected: "a restore loses no file of a directory with a CACHEDIR.TAG",
        run: deletion::tagged_directory,
    },
    Row {
        name: "undone-move",
        expected: "a move that is undone brings back the excluded paths",
        run: deletion::undone_move,
    },
    Row {
        name: "synapse",
        expected: "Synapse issues no used one-time key after a restore or a failover",
        run: rewind::synapse,
    },
    Row {
        name: "retention",
        expected: "a named backup and the retention outlast an erasure and the namespace",
        run: retention::named_backup,
    },
];

/// Runs the selected rows. The cluster outlives a row that fails.
pub fn check(report: &mut Report) {
    let mut cluster = homes::start(Provisioner::EnabledWithDns);
    homes::wait_until_ready(&cluster);
    let names: Vec<_> = ROWS.iter().map(|row| row.name).collect();
    let names = names.join(",");
    for name in selected_rows(&names) {
        let row = ROWS.iter().find(|row| row.name == name);
        let what = row.map_or(name.as_str(), |row| row.expected);
        if name == "synapse" && !report.require_path(what, &name, rewind::IMAGES_ENV) {
            continue;
        }
        report.scenario(what, || {
            let row = row.with_context(|| format!("{ROWS_ENV}: expected one of {names}"))?;
            (row.run)(&mut cluster)
        });
    }
    cluster.stop(report);
}

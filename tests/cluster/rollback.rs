//! A failed upgrade that leaves etcd's data at a later version. No k3s with a later etcd is needed:
//! a script takes the place of the new k3s, raises the cluster version in the real database, and
//! exits.

use hepto_k3s::etcd_version::EtcdVersion;

use crate::check::retry_or_panic;
use crate::cluster::{Cluster, this_k3s};
use crate::node::{k3s_log, run_cli, set_config, wait_for_diagnostic};
use crate::report::Report;

const NEW_K3S: &str = r#"#!/bin/sh
[ "$1" = server ] || { echo "k3s version v1.99.0+k3s1"; exit 0; }
LC_ALL=C sed -i 's/clusterVersion3\.[0-9]\.0/clusterVersion3.9.0/g' /var/lib/rancher/k3s/server/db/etcd/member/snap/db
exit 1
"#;

/// Runs the checks on the last of three masters, whose etcd is unusable afterwards.
pub fn check(cluster: &Cluster, report: &mut Report) {
    let pluto = &cluster.nodes[2];
    let directory = pluto.spec.storage.join(pluto.name());
    let (version, _) = retry_or_panic("etcd's database has a cluster version", || {
        EtcdVersion::of_data(&directory).ok_or_else(|| "it is unreadable".to_owned())
    });
    report.check(
        "the cluster version in the database is the one that etcd logs",
        || {
            let logged = format!("\"cluster-version\":\"{version}\"");
            if k3s_log(pluto).contains(&logged) {
                Ok(version.to_string())
            } else {
                Err(format!("etcd has not logged {logged}"))
            }
        },
    );
    let script = cluster.lab.directory.join("new-k3s");
    hepto_tests::replace_file(&script, NEW_K3S.as_bytes());
    report.check(
        "the previous k3s is not started on the upgraded data",
        || {
            let starts = || k3s_log(pluto).matches("Starting k3s").count();
            let before = starts();
            set_config(pluto, "k3s", "binary", &format!("{script:?}"))?;
            run_cli(pluto, &["reload"])?;
            let what = wait_for_diagnostic(pluto, "E-K3S-ROLLBACK")?;
            if before > 0 && starts() == before {
                Ok(what)
            } else {
                Err(format!("{before} starts, then {}", starts()))
            }
        },
    );
    report.check(
        "if configured explicitly, it is rejected by etcd and abandoned",
        || {
            set_config(pluto, "k3s", "binary", &format!("{:?}", this_k3s()))?;
            run_cli(pluto, &["reload"])?;
            let what = wait_for_diagnostic(pluto, "E-K3S-UPGRADE")?;
            if what.contains("etcd is older") {
                Ok(what)
            } else {
                Err(format!("{what}\n{}", cluster.logs()))
            }
        },
    );
}

//! Changes to the list of masters: checks them against the node's datastore, and describes their
//! effects.

use std::path::Path;

use hepto_config::Config;
use hepto_control::state::{MASTERS_KEY, RunRecord};
use hepto_diagnostic::{Diagnostic, diagnostic};
use hepto_k3s::{Role, ha};

/// Rejects a config whose masters are incompatible with this node's datastore.
///
/// # Errors
/// `E-K3S-DATASTORE`, with the step that must come first.
pub fn check_datastore(config: &Config) -> Result<(), Diagnostic> {
    let masters = &config.cluster.masters;
    let role = match config.is_master() {
        _ if config.k3s.is_none() => return Ok(()),
        true => Role::Server,
        false => Role::Agent,
    };
    let is_first = masters.first() == &config.node.name;
    let count = masters.iter().count();
    match ha::check_datastore(&config.node_directory(), role, count, is_first) {
        Some(diagnostic) => Err(diagnostic),
        None => Ok(()),
    }
}

/// Like [`check_datastore`], but also refuses to make the only master an agent. Without etcd it
/// cannot hand over its data, so the cluster would have no master.
pub fn check_before_reload(config: &Config, run_directory: &Path) -> Result<(), Diagnostic> {
    let is_only_master =
        |record: RunRecord| record.immutable.get(MASTERS_KEY) == Some(&record.node);
    if config.k3s.is_some()
        && !config.is_master()
        && !ha::has_etcd(&config.node_directory())
        && RunRecord::read(run_directory).is_some_and(is_only_master)
    {
        return Err(diagnostic!(E_K3S_DATASTORE::not_first));
    }
    check_datastore(config)
}

/// Describes the effects of a reload with `masters` on the node of `record`, one sentence each.
/// Empty if the list is unchanged.
pub fn consequences(record: &RunRecord, masters: &str) -> Vec<String> {
    let before = record
        .immutable
        .get(MASTERS_KEY)
        .map_or(masters, String::as_str);
    let has_etcd = ha::has_etcd(&record.directory);
    describe_change(&record.node, before, masters, has_etcd)
}

fn describe_change(node: &str, before: &str, now: &str, has_etcd: bool) -> Vec<String> {
    let list = |names: &str| names.split(", ").map(str::to_owned).collect::<Vec<_>>();
    let before = list(before);
    let now = list(now);
    if before == now {
        return Vec::new();
    }
    let is_master_in = |names: &[String]| names.iter().any(|name| name == node);
    let mut effects = Vec::new();
    match (is_master_in(&before), is_master_in(&now)) {
        (false, false) => {}
        (false, true) => effects.push(format!(
            "{node} becomes a master as soon as it reaches one: from then on it has the cluster's \
             data, including all secrets"
        )),
        (true, false) => effects.push(format!(
            "{node} stays a master until {} serve as masters, and then becomes an agent: its copy \
             of the cluster's data is moved aside",
            now.join(", ")
        )),
        (true, true) if before.len() == 1 && !has_etcd => effects.push(format!(
            "{node} migrates the cluster's data to another datastore as soon as all masters are \
             reachable: this cannot be undone"
        )),
        (true, true) if now.iter().all(|name| before.contains(name)) => {}
        (true, true) => effects.push("k3s is restarted, one master at a time".into()),
    }
    if now.len() == 1 && before.len() > 1 {
        effects.push(format!(
            "once the others have left, only {} has the cluster's data: while its home is \
             offline, nothing can be changed",
            now[0]
        ));
    }
    if is_master_in(&before) || is_master_in(&now) {
        effects.push("pods keep running".into());
    }
    effects
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn irreversible_changes_are_announced() {
        let describe = |node: &str, before: &str, now: &str, has_etcd| {
            describe_change(node, before, now, has_etcd).join("; ")
        };
        let three = "mars, venus, pluto";
        assert_eq!(describe("mars", three, three, true), "");
        assert!(describe("mars", "mars", three, false).contains("cannot be undone"));
        assert!(!describe("mars", "mars", three, true).contains("cannot be undone"));
        assert!(describe("venus", "mars", three, false).contains("all secrets"));
        assert!(describe("pluto", three, "mars", true).contains("until mars serve"));
        assert!(describe("mars", three, "mars", true).contains("only mars has the cluster's data"));
        assert_eq!(describe("ceres", "mars", three, false), "");
    }
}

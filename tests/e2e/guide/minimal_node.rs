//! Runs the README's `node.toml` in the foreground, then with the systemd unit's command.

use hepto_tests::{TIMEOUT, isolated_for, minutes, within};

use super::host::{Host, internet};
use super::k3s_mirror;
use super::page::README;

const START_UNIT: &str =
    "cp node.toml /etc/hepto/grumpy.toml; systemctl enable --now hepto-node@grumpy";

fn wait_for_k3s(host: &Host) {
    within(2 * TIMEOUT, "k3s is ready", || {
        let output = host.run("hepto-node status --json 2>&1 || true");
        let status: serde_json::Value = serde_json::from_str(&output).unwrap_or_default();
        if status["k3s"]["state"] == "ready" {
            return Ok(());
        }
        Err(output + &host.run_in_home_dir("cat log"))
    });
}

#[test]
fn minimal_config_runs_k3s() {
    isolated_for(minutes(3), || {
        let blocks = README.section("Run a node");
        // The tests share the host's cgroups, whose names contain the cluster's.
        let [config, run, _create] = blocks.map(|block| block.replace("acides", "minimal"));
        assert!(run.ends_with("\nhepto-node run --config node.toml\n"));
        let internet = internet();
        let host = Host::new("grumpy", 1, &internet);
        host.install("apt install ./hepto-node.deb");
        let (node, k3s) = config.split_at(config.find("[k3s]").expect("a k3s section"));
        let k3s = k3s_mirror::publish(&internet, k3s);
        host.write_in_home_dir("node.toml", &format!("{node}{k3s}"));

        host.run_in_home_dir(&format!("{} >log 2>&1 &", run.trim()));
        wait_for_k3s(&host);
        host.run("hepto-node stop");
        host.run_in_home_dir(START_UNIT);
        wait_for_k3s(&host);
        host.run("hepto-node stop");
    });
}

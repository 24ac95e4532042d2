//! Runs the README's `node.toml` in the foreground, then with the systemd unit's command.

use hepto_tests::{TIMEOUT, isolated_for, minutes, within};

use super::host::{Host, internet};
use super::k3s_mirror;
use super::page::blocks;

const README: &str = include_str!("../../../README.md");
const FRENCH_README: &str = include_str!("../../../docs/fr/README.md");

fn wait_for_k3s(host: &Host) {
    within(2 * TIMEOUT, "k3s is ready", || {
        let output = host.run("hepto-node status --json 2>&1 || true");
        let status: serde_json::Value = serde_json::from_str(&output).unwrap_or_default();
        let is_ready = status["k3s"]["state"] == "ready";
        is_ready
            .then_some(())
            .ok_or_else(|| output + &host.run_in_home_dir("cat log"))
    });
}

#[test]
fn minimal_config_runs_k3s() {
    isolated_for(minutes(3), || {
        let [_quick_start, _diagram, _install, _create, config, run, service] =
            // The tests share the host's cgroups, whose names contain the cluster's.
            blocks(&README.replace("sudo ", "").replace("acides", "readme"));
        let internet = internet();
        let host = Host::new("grumpy", 1, &internet);
        host.install("apt install ./hepto-node.deb");
        let (node, k3s) = config.split_at(config.find("[k3s]").expect("a k3s section"));
        let k3s = k3s_mirror::publish(&internet, k3s);
        host.write_in_home_dir("node.toml", &format!("{node}{k3s}"));

        host.run_in_home_dir(&format!("{} >log 2>&1 &", run.trim()));
        wait_for_k3s(&host);
        host.run("hepto-node stop");
        host.run_in_home_dir(&service);
        wait_for_k3s(&host);
        host.run("hepto-node stop");
    });
}

#[test]
fn french_readme_has_the_same_commands_and_config() {
    let without_comments = |block: String| -> Vec<String> {
        let code = block.lines().filter_map(|line| line.split('#').next());
        code.map(|line| line.trim().to_owned()).collect()
    };
    let [quick_start, _diagram, rest @ ..] = blocks::<7>(README).map(without_comments);
    let [french_start, french_rest @ ..] = blocks::<6>(FRENCH_README).map(without_comments);
    assert_eq!((quick_start, rest), (french_start, french_rest));
}

//! A master does not start with server settings that differ from the other masters'.

use std::fs;

use hepto_tests::{Node, Outcome, isolated, isolated_for, minutes, until};

use crate::masters::{cluster, wait_for_one_cluster};
use crate::{
    TIMEOUT, k3s, node_path, start_count, stop_node, wait_for_detail, wait_for_problem_with,
    wait_for_state,
};

const WARNING: &str = "W-K3S-SERVER-SETTINGS";
const THREE: &str = r#"masters = ["mars", "venus", "pluto"]"#;
const ONE: &str = r#"master = "mars""#;
const DEFAULTS: &str = "[k3s]\n";
const TRAEFIK: &str = "[k3s]\nargs = [\"--disable=\"]\n";

/// Asserts that a command fails and prints each of `parts`. It gets no `--config`.
fn assert_fails(node: &Node, args: &[&str], parts: &[&str]) {
    Outcome::in_space(node.home().space(), &mut node.command(args)).assert_fails(parts);
}

fn disables_traefik(node: &Node) -> bool {
    let config = fs::read_to_string(node_path(node, "etc-rancher/k3s/config.yaml"));
    config.expect("k3s's config file").contains("traefik")
}

#[test]
fn agent_with_other_server_settings_is_not_promoted() {
    isolated(|| {
        let (_lab, mut nodes) = cluster(&[]);
        nodes.truncate(2);
        nodes[0].edit_config(DEFAULTS, TRAEFIK);
        for node in &mut nodes {
            node.edit_config(THREE, ONE);
            node.start();
        }
        let [mars, venus] = &nodes[..] else {
            unreachable!("two nodes")
        };
        wait_for_state(venus, "ready");
        until(TIMEOUT, "venus knows the master's settings", || {
            k3s(venus).is_ok_and(|k3s| k3s["server_settings"]["mars"].is_string())
        });
        let [first, second] = [mars, venus].map(|node| node.config.to_str().expect("UTF-8"));

        venus.edit_config(DEFAULTS, TRAEFIK);
        assert_fails(venus, &["config", "check", second], &["E-K3S-ARG-ROLE"]);
        venus.edit_config(TRAEFIK, DEFAULTS);

        nodes.iter().for_each(|node| node.edit_config(ONE, THREE));
        let in_files = "k3s.args: --disable= on mars, the defaults on venus";
        assert_fails(venus, &["config", "diff", first, second], &[in_files]);
        let in_cluster = "another value of --disable on mars";
        assert_fails(venus, &["config", "diff", second], &[in_cluster]);
        let expected = ["[E-K3S-SERVER-SETTINGS]", "--disable", "mars"];
        venus.run(&["reload"]).assert_fails(&expected);
        assert_eq!(
            (start_count(venus), &wait_for_state(venus, "ready")["ready"]),
            (1, &true.into())
        );
        nodes.into_iter().rev().for_each(stop_node);
    });
}

#[test]
fn server_settings_take_effect_when_all_masters_have_them() {
    isolated_for(minutes(3), || {
        let (_lab, mut nodes) = cluster(&[]);
        nodes[2].edit_config(DEFAULTS, TRAEFIK);
        nodes.iter_mut().for_each(Node::start);
        // mars does not create the cluster.
        wait_for_detail(&nodes[0], &["--disable", "pluto"]);
        wait_for_problem_with(&nodes[2], WARNING, "what", &["--disable", "mars"]);
        assert!(nodes.iter().all(|node| start_count(node) == 0));
        nodes[2].edit_config(TRAEFIK, DEFAULTS);
        nodes[2].reload();
        wait_for_one_cluster(&nodes);

        let before = start_count(&nodes[0]);
        nodes[0].edit_config(DEFAULTS, TRAEFIK);
        nodes[0].reload();
        wait_for_problem_with(&nodes[0], WARNING, "what", &["take effect"]);
        wait_for_problem_with(&nodes[1], WARNING, "what", &["--disable", "mars"]);
        assert_eq!(start_count(&nodes[0]), before);
        assert!(disables_traefik(&nodes[0]));

        for node in &nodes[1..] {
            node.edit_config(DEFAULTS, TRAEFIK);
            node.run(&["reload"]).success();
        }
        until(4 * TIMEOUT, "all masters run with Traefik", || {
            !nodes.iter().any(disables_traefik)
        });
        wait_for_one_cluster(&nodes);
        for node in &nodes {
            node.wait_for_no_problem(WARNING, TIMEOUT);
        }
        nodes.into_iter().for_each(stop_node);
    });
}

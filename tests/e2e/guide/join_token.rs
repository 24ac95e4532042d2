//! Creating a three-home cluster with join tokens, including truncated, reused and wrapped ones.

use hepto_tests::{assert_contains, isolated_for, minutes};

use super::host::{Host, internet};

#[test]
fn three_homes_form_a_cluster_with_join_tokens() {
    isolated_for(minutes(4), || {
        let internet = internet();
        let hosts = [("grumpy", 1), ("sleepy", 2), ("happy", 3)]
            .map(|(name, number)| Host::new(name, number, &internet));
        for host in &hosts {
            host.install("apt install ./hepto-node_0.1.0-1_amd64.deb");
            host.simulate_systemd();
        }
        let [grumpy, sleepy, happy] = &hosts;
        grumpy.open_port();
        let create = "hepto-node create acides --name grumpy --no-k3s --address 2001:db8:1::10";
        let unconfirmed = grumpy.run(&format!("! {create} 2>&1"));
        assert!(unconfirmed.contains("E-SETUP-ASK"), "{unconfirmed}");
        grumpy.run(&format!("{create} --yes"));

        let invite = |name: &str| grumpy.run(&format!("hepto-node invite {name} 2>/dev/null"));
        let join = invite("sleepy");
        assert!(join.starts_with("hepto-node join acides.sleepy."), "{join}");
        // A truncated token is rejected; the complete token is accepted.
        let truncated = sleepy.run(&format!("! {} --yes 2>&1", &join[..60]));
        assert!(truncated.contains("E-JOIN-LINE-CUT"), "{truncated}");
        let output = sleepy.run(&format!("{} --yes 2>&1", join.trim()));
        assert_contains(
            &output,
            &["sleepy is a node of acides: 2 of 2 nodes reachable"],
        );

        // A second host cannot reuse the token.
        let output = happy.run(&format!("! {} --yes 2>&1", join.trim()));
        assert!(output.contains("E-JOIN-USED"), "{output}");
        happy.run("test ! -e /etc/hepto/sleepy.toml");

        // A token split by email line wrapping is accepted. The prompt is confirmed on a terminal.
        let join = invite("happy");
        let (first, second) = join.trim().split_at(70);
        let output = happy.run(&format!("echo | script -qec '{first} {second}' /dev/null"));
        assert!(output.contains("of 3 nodes reachable"), "{output}");
        for host in &hosts {
            host.run("hepto-node stop");
        }
    });
}

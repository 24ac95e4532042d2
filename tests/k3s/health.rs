//! k3s runs, but does not work.

use hepto_tests::{isolated_for, until};

use crate::{SOON, control, end, k3s, k3s_log, problem, reaches, server, starts};

#[test]
fn each_k3s_that_starts_gets_the_heartbeat_that_network_policies_wait_for() {
    isolated_for(3 * SOON, || {
        let (_lab, mut node) = server();
        node.start();
        for start in 1..=2 {
            until(SOON, "a heartbeat follows the start", || {
                let log = k3s_log(&node);
                let since = log.split_once(&format!("starts for the {start}. time"));
                since.is_some_and(|(_, since)| since.contains("mars has a new heartbeat"))
            });
            control(&node, "crash\n");
        }
        end(node);
    });
}

#[test]
fn a_hung_k3s_is_degraded_until_it_answers_again() {
    isolated_for(3 * SOON, || {
        let (_lab, mut node) = server();
        node.start();
        let before = reaches(&node, "ready");
        control(&node, "hang\n");
        let hung = reaches(&node, "degraded");
        assert_eq!(hung["ready"], false);
        assert!(
            hung["detail"]
                .as_str()
                .is_some_and(|detail| detail.contains("API server")),
            "{hung}"
        );
        assert_eq!(hung["pid"], before["pid"], "it is not ended for that");
        let told = problem(&node, "W-K3S-DEGRADED").expect("a problem says what is missing");
        let words = told.to_string();
        assert!(
            words.contains("the API server at 127.0.0.1:6443"),
            "{words}"
        );
        assert!(!words.contains("://") && told["fix"].is_string(), "{words}");
        control(&node, "");
        let after = reaches(&node, "ready");
        assert_eq!((&after["pid"], starts(&node)), (&before["pid"], 1));
        assert_eq!(problem(&node, "W-K3S-DEGRADED"), None);
        end(node);
    });
}

#[test]
fn a_k3s_that_hangs_from_its_start_is_not_called_ready() {
    isolated_for(2 * SOON, || {
        let (_lab, mut node) = server();
        control(&node, "hang\n");
        node.start();
        let k3s_now = reaches(&node, "joining");
        assert_eq!(k3s_now["ready"], false);
        // The node itself is up: an agent without its server must not make systemd kill it.
        assert_eq!(node.ask(&["status"]).status.code(), Some(0));
        control(&node, "");
        reaches(&node, "ready");
        assert_eq!(k3s(&node).expect("it runs")["restarts"], 0);
        end(node);
    });
}

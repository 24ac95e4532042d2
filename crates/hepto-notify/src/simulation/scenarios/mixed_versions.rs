//! Nodes whose problems have no subjects, beside current ones.

use hepto_cluster_status::Summaries;
use hepto_tests::{read_json, releases_with};

use super::*;

const SUMMARIES: &str = "stored/cluster-status.json";

/// Each with the key that earlier releases give it on mars.
fn problems() -> [(Problem, &'static str); 6] {
    let damaged = diagnostic!(W_BACKUP_DAMAGED, volume = "blog/db", count = 1);
    let failover = diagnostic!(
        W_VOLUME_FAILED_OVER::whole,
        application = "blog",
        from = "venus",
        to = "mars",
        time = "2026-12-25T18:00:00Z"
    );
    [
        (late("blog/db", "pluto"), "* W-VOLUME-LATE blog/db"),
        (crashing("shop", "web"), "* W-WORKLOAD-CRASHING shop/web"),
        (
            site_down("blog.example"),
            "* W-SITE-DOWN the site blog.example is down",
        ),
        (Problem::from(&damaged), "mars W-BACKUP-DAMAGED"),
        (full_disk().remove(0), "mars W-LIMITS-DISK-HOST"),
        (
            Problem::from(&failover),
            "* W-VOLUME-FAILED-OVER blog has failed over from venus to mars, which started from \
             the backup of 2026-12-25T18:00:00Z; later writes are missing",
        ),
    ]
}

impl Simulation {
    fn set_release(&mut self, index: usize, lacks_subjects: bool) {
        self.machines[index].lacks_subjects = lacks_subjects;
        self.restart(index);
    }

    /// Starts all [`problems`] on mars, and expects each to be sent once.
    fn report_problems(&mut self) {
        self.machines[MARS].problems = problems().map(|(problem, _)| problem).into();
        let messages = self.run(20).concat();
        for (problem, _) in problems() {
            assert_eq!(messages.matches(&problem.code).count(), 1, "{messages}");
        }
    }

    /// Ends them, and expects each but the failover to be resolved once.
    fn resolve_problems(&mut self) {
        self.machines[MARS].problems.clear();
        let messages = self.run(60).concat();
        assert_eq!(messages.matches("Resolved").count(), 5, "{messages}");
    }

    fn open_keys(&self, index: usize) -> Vec<&str> {
        let alerts = self.machines[index].notifier.state.alerts.0.iter();
        let open = alerts.filter(|(_, alert)| alert.is_open());
        open.map(|(key, _)| key.as_str()).collect()
    }
}

#[test]
fn upgrade_in_any_order_neither_repeats_nor_resolves_an_alert() {
    for order in [[MARS, PLUTO], [PLUTO, MARS]] {
        for upgraded_before in 0..2 {
            for mut cluster in clusters(&[2]) {
                let remaining = &order[upgraded_before..];
                for &index in remaining {
                    cluster.set_release(index, true);
                }
                cluster.report_problems();
                let mut keys = problems().map(|(_, key)| key);
                keys.sort();
                assert_eq!(cluster.open_keys(PLUTO), keys);
                for &index in remaining {
                    cluster.set_release(index, false);
                    cluster.expect(60, &[]);
                }
                cluster.expect(DAY, &["Still unresolved"]);
                cluster.resolve_problems();
            }
        }
    }
}

#[test]
fn rollback_of_a_sender_neither_repeats_nor_resolves_an_alert() {
    for index in [MARS, PLUTO] {
        for mut cluster in clusters(&[2]) {
            cluster.report_problems();
            let typed = "* W-WORKLOAD-CRASHING namespace=shop workload=shop/web";
            assert!(cluster.open_keys(PLUTO).contains(&typed));
            for lacks_subjects in [true, false, true] {
                cluster.set_release(index, lacks_subjects);
                cluster.expect(60, &[]);
            }
            cluster.resolve_problems();
        }
    }
}

#[test]
fn problem_of_an_older_agent_and_a_current_master_is_one_alert() {
    for order in [[MARS, VENUS], [VENUS, MARS]] {
        for is_simultaneous in [false, true] {
            let mut cluster = Simulation::new(0, 3);
            cluster.set_release(VENUS, true);
            let mut messages = Vec::new();
            for index in order {
                cluster.machines[index].problems = vec![late("blog/db", "pluto")];
                messages.extend(cluster.run(if is_simultaneous { 0 } else { 30 }));
            }
            messages.extend(cluster.run(30));
            cluster.machines[order[0]].problems.clear();
            messages.extend(cluster.run(30));
            assert_eq!(messages.concat().matches("W-VOLUME-LATE").count(), 1);
            cluster.machines[order[1]].problems.clear();
            cluster.expect(30, &["Resolved: the problem with blog/db"]);
        }
    }
}

#[test]
fn problem_without_subjects_is_sent_during_an_outage_and_can_be_muted() {
    let mut cluster = Simulation::new(0, 4);
    cluster.set_release(VENUS, true);
    cluster.mute("blog", DAY).unwrap();
    cluster.machines[VESTA].is_off = true;
    cluster.expect(10, &["vesta is offline"]);
    cluster.machines[VENUS].problems = vec![late("blog/db", "pluto")];
    cluster.expect(30, &[]);
    cluster.machines[VENUS].problems = vec![late("shop/db", "pluto")];
    cluster.expect(30, &["shop/db"]);
}

#[test]
fn problem_in_a_released_summary_is_sent_once_across_the_upgrade() {
    for release in releases_with(SUMMARIES) {
        let mut summaries: Summaries =
            serde_json::from_value(read_json(&release, SUMMARIES)).unwrap();
        let (_, mut summary) = summaries.remove("mars").unwrap();
        assert!(!summary.has_subjects);
        let released = summary.problems.remove(0);
        let current = diagnostic!(
            W_VOLUME_DIVERGED,
            volume = "blog/data",
            node = "venus",
            selector = "blog/data"
        );
        assert_eq!(released.what, current.message());

        let mut cluster = Simulation::new(0, 2);
        cluster.set_release(MARS, true);
        cluster.machines[MARS].problems = vec![released];
        cluster.expect(15, &["W-VOLUME-DIVERGED"]);
        cluster.set_release(MARS, false);
        cluster.machines[MARS].problems = vec![Problem::from(&current)];
        cluster.expect(60, &[]);
        cluster.machines[MARS].problems.clear();
        cluster.expect(15, &["Resolved"]);
    }
}

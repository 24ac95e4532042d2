//! What a mute silences, and until when.

use std::time::Duration;

use super::*;

impl Simulation {
    pub(super) fn mute(&mut self, subject: &str, minutes: u64) -> Result<(), Code> {
        let now = self.clock(MARS);
        let notifier = &mut self.machines[MARS].notifier;
        let mut mutes = notifier.state.mutes.clone();
        let result = mutes.set(subject, Duration::from_mins(minutes), &notifier.inputs, now);
        notifier.set_mutes(mutes);
        self.expect(2, &[]);
        result.map_err(|error| error.code())
    }
}

#[test]
fn muted_master_is_reported_by_the_other_sender_when_the_mute_ends() {
    for mut cluster in clusters(&[2, 4]) {
        cluster.mute("mars", 3 * DAY).unwrap();
        cluster.machines[MARS].is_off = true;
        cluster.restart(PLUTO);
        cluster.expect(DAY, &[]);
        cluster.machines[PLUTO].problems = full_disk();
        cluster.expect(15, &["nearly full"]);
        cluster.machines[PLUTO].problems.clear();
        cluster.expect(2 * DAY - 20, &["Resolved"]);
        cluster.expect(15, &["mars is offline"]);
    }
}

#[test]
fn mute_stops_reminders_without_resolving_and_can_be_ended() {
    for subject in ["blog", "blog/web", "W-WORKLOAD-CRASHING"] {
        let mut cluster = Simulation::new(0, 2);
        let crash = crashing("blog", "web");
        cluster.machines[MARS].problems = vec![crash];
        cluster.mute("mars", 5 * DAY).unwrap();
        cluster.expect(15, &["keeps crashing"]);
        cluster.mute(subject, 5 * DAY).unwrap();
        cluster.expect(2 * DAY, &[]);
        cluster.mute(subject, 0).unwrap();
        cluster.expect(10, &["Still unresolved"]);
    }
}

#[test]
fn mute_needs_a_known_subject_and_an_end() {
    let mut cluster = Simulation::new(0, 2);
    for (subject, minutes) in [("marz", 60), ("mars", 0), ("mars", 91 * DAY)] {
        assert_eq!(cluster.mute(subject, minutes), Err(Code::E_NOTIFY_MUTE));
    }
}

#[test]
fn application_includes_its_sites_and_a_master_excludes_the_cluster() {
    let mut cluster = Simulation::new(0, 2);
    cluster.mute("blog", DAY).unwrap();
    cluster.mute("mars", DAY).unwrap();
    cluster.machines[MARS].problems = vec![
        site_down("blog.example"),
        problem(Code::W_PULL_LATE, "the last pull is old"),
    ];
    let messages = cluster.run(60).concat();
    assert!(
        messages.contains("last pull") && !messages.contains("site"),
        "{messages}"
    );
}

//! `--remote` from a laptop of each version to a master of each version.

use hepto_tests::{Laptop, TIMEOUT, isolated_for, minutes, replace_file, until};

use crate::cluster::Version::{Current, Released};
use crate::fixture::Cluster;
use crate::{released_binary, released_has_command};

/// Each command with its exit code and a part of its output.
const COMMANDS: [(&str, i32, &str); 7] = [
    ("admin list", 0, "alice"),
    ("admin remove bob", 1, "E-ADMIN-COMMAND"),
    ("cluster status", 0, "venus"),
    ("logs mars", 0, "administrator alice"),
    ("volume list --json", 0, "["),
    ("snapshot list", 2, "E-ADMIN-REMOTE"),
    ("ping venus", 2, "E-ADMIN-REMOTE"),
];

#[test]
fn released_spellings_work_in_both_directions() {
    assert!(
        released_has_command(&["admin"]),
        "HEPTO_RELEASED has no administrators; add remote to EXCLUDE"
    );
    isolated_for(minutes(5), || {
        let cluster = Cluster::start_mixed([Released; 3], |spec| spec);
        let laptop = Laptop::new(&cluster.lab, 8);
        replace_file(&laptop.directory.join("released"), &released_binary());
        cluster.with_installed("mars", Released, || {
            laptop.enroll(
                cluster.master(),
                &["alice", "--gateway=venus=192.168.77.102:51820"],
            );
            check_commands(&laptop);
        });
        cluster.reload_as("mars", Current);
        until(TIMEOUT, "the master responds", || {
            laptop.run(&["admin", "list"]).code == 0
        });
        check_commands(&laptop);
        cluster.stop();
    });
}

fn check_commands(laptop: &Laptop) {
    for program in ["./released", "hepto-node"] {
        for (command, code, text) in COMMANDS {
            let line = format!("{program} --remote $HEPTO_REMOTE {command} </dev/null");
            laptop.try_shell(&line).assert(code, &[text]);
        }
    }
}

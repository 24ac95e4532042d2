//! The mesh on the oldest supported kernel, and on an unsupported one.

use std::process::Command;

use hepto_tests::{Outcome, isolated};

use crate::{PROGRAM, new_lab};

#[test]
fn mesh_works_on_linux_4_18() {
    let tests = [
        "create_join::create_works_without_systemd_and_resumes_after_failure",
        "preflight::healthy_host_passes_and_is_left_unchanged",
        "reload::command_after_reload_waits_for_the_new_binary",
        "stop::stop_after_a_crash_cleans_up",
    ];
    hepto_tests::on_linux_4_18(PROGRAM, &tests);
}

#[test]
fn older_kernel_is_rejected_by_version() {
    isolated(|| {
        let lab = new_lab();
        let node = lab.node(&lab.home(1), lab.spec(1, "mars"));
        // With UNAME26 (personality(2)), any kernel reports version 2.6.
        let run_on_2_6 = |args: &[&str]| {
            let mut command = Command::new("setarch");
            command.args(["--uname-2.6", PROGRAM]).args(args);
            Outcome::of(command.arg("--config").arg(&node.config))
        };
        run_on_2_6(&["run"]).assert(78, &["E-RUN-KERNEL", "2.6."]);
        run_on_2_6(&["preflight"]).assert(1, &["E-PREFLIGHT-KERNEL"]);
    });
}

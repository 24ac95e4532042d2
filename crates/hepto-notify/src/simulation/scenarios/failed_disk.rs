//! A node stays online while its disk fails.

use super::*;

#[test]
fn failed_disk_is_one_message_without_its_consequences() {
    for mut cluster in clusters(&[4]) {
        let what = "the disk /srv (/dev/sda1) of mars has failed: Read-only file system; \
            it has volumes of blog, whose backups have all stopped";
        for node in [MARS, VENUS] {
            cluster.machines[node].problems = vec![problem(Code::E_VOLUME_DISK, what)];
        }
        cluster.expect(60, &["/srv (/dev/sda1) of mars", "do this"]);
        let crash = |what| vec![problem(Code::W_WORKLOAD_CRASHING, what)];
        cluster.machines[PLUTO].problems = crash("blog/db keeps crashing");
        cluster.expect(120, &[]);
        cluster.machines[PLUTO].problems = crash("shop/db keeps crashing");
        cluster.expect(60, &["shop/db"]);
    }
}

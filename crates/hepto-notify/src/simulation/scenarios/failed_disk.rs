//! A node stays online while its disk fails.

use super::*;

#[test]
fn failed_disk_is_one_message_at_once_without_its_consequences() {
    for mut cluster in clusters(&[4]) {
        for node in [MARS, VENUS] {
            cluster.machines[node].problems = vec![failed_disk("blog")];
        }
        cluster.expect(1, &["/srv (/dev/sda1) of mars", "fsck"]);
        cluster.machines[PLUTO].problems = vec![crashing("blog", "db")];
        cluster.expect(120, &[]);
        cluster.machines[PLUTO].problems = vec![crashing("shop", "db")];
        cluster.expect(60, &["shop/db"]);
    }
}

#[test]
fn failed_backup_disk_does_not_wait_for_an_outage_to_settle() {
    for mut cluster in clusters(&[4]) {
        cluster.machines[VENUS].is_off = true;
        cluster.expect(1, &[]);
        let error = "Input/output error";
        let disk = diagnostic!(W_BACKUP_DISK::unwritable, path = "/backups", error);
        cluster.machines[PLUTO].problems = vec![Problem::from(&disk)];
        assert_eq!(cluster.run_for(STEP).len(), 1);
    }
}

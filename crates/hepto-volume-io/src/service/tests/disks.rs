//! `backup.directory` on an external disk, which is a real file system on a loop device.

use std::process::Command;

use hepto_diagnostic::{Code, diagnostic};
use hepto_restic::{FileType, Storage, content_id};
use hepto_volume::core::node::Access;

use super::protection::Pair;
use super::*;
use crate::service::backup_disk::BackupDisk;
use crate::service::repository_permit::Permit;
use crate::service::state::Subject;

const EXT4: &str = "mkfs.ext4 -q disk && mount -o loop disk usb";
const MOUNT: &str = "mount -o loop disk usb";
/// Lazy, because the node may be reading the marker.
const UNMOUNT: &str = "umount --lazy usb";
const FILL: &str = "fallocate -l 320M usb/filler || cat /dev/zero >usb/rest || true";
const FREE: &str = "rm -f usb/filler usb/rest; sync -f usb";
const DISK: &[Code] = &[Code::W_BACKUP_DISK];

/// Runs the current test again in namespaces whose mounts and FUSE daemons end with it. `setup`
/// prepares the image `disk` and the backup directory `usb`.
fn with_disk(setup: &str, test: impl FnOnce(Cluster) -> Pair) {
    if std::process::id() == 1 {
        let cluster = Cluster {
            store: "mnt/usb",
            ..Cluster::new()
        };
        fs::create_dir_all(cluster.path("happy", cluster.store)).unwrap();
        shell(&cluster, &format!("truncate -s 320M disk; {setup}"));
        return shell(&test(cluster).stop(), UNMOUNT);
    }
    let temporary = tempfile::tempdir().unwrap();
    let output = Command::new("unshare")
        .args(["--pid", "--kill-child", "--mount-proc"])
        .arg(std::env::current_exe().unwrap())
        .args([
            "--nocapture",
            "--exact",
            std::thread::current().name().unwrap(),
        ])
        .env("TMPDIR", temporary.path())
        .output()
        .unwrap();
    let text = String::from_utf8_lossy(&output.stdout) + String::from_utf8_lossy(&output.stderr);
    println!("{text}");
    assert!(output.status.success() && text.contains("1 passed"));
}

fn shell(cluster: &Cluster, script: &str) {
    let mut command = Command::new("sh");
    command
        .args(["-ec", script])
        .env("PATH", "/usr/sbin:/usr/bin:/sbin:/bin");
    let status = command.current_dir(cluster.path("happy", "mnt")).status();
    assert!(status.unwrap().success(), "{script}");
}

fn listing(cluster: &Cluster) -> Vec<u8> {
    let mut find = Command::new("find");
    find.arg(cluster.path("happy", cluster.store));
    find.args(["-printf", "%p %s %T@\n"])
        .output()
        .unwrap()
        .stdout
}

fn assert_refused(pair: &mut Pair) {
    let before = listing(&pair.cluster);
    pair.wait_for(false, DISK);
    pair.assert_backup_fails();
    assert!(listing(&pair.cluster) == before);
}

fn assert_refused_until_mounted(pair: &mut Pair) {
    assert_refused(pair);
    shell(&pair.cluster, "test -z \"$(ls -A usb)\"");
    shell(&pair.cluster, MOUNT);
    pair.wait_for(true, &[]);
    pair.assert_restore_works();
}

/// A master still has its assignments after a takeover, but no longer its `backup.space`.
#[test]
fn node_without_an_offer_reports_no_missing_disk() {
    let cluster = Cluster::new();
    let mut settings = cluster.settings("happy");
    settings.store.offered = 0;
    let error = BackupDisk(&settings).identify(&[]).err().unwrap();
    assert_eq!(error.diagnostic, diagnostic!(W_BACKUP_DISK::no_offer));
}

#[test]
fn as_root_unmounted_disk_is_refused_while_running_and_after_a_reboot() {
    with_disk(EXT4, |cluster| {
        let mut pair = Pair::protected(cluster);
        shell(&pair.cluster, UNMOUNT);
        assert_refused_until_mounted(&mut pair);
        let mut pair = pair.restart_backup_node(|cluster| shell(cluster, UNMOUNT));
        assert_refused_until_mounted(&mut pair);
        pair.assert_backup_works();
        assert!(pair.cluster.history("happy").len() >= 2);
        pair
    });
}

#[test]
fn as_root_problems_of_a_full_disk_end_with_the_next_backup() {
    with_disk(EXT4, |cluster| {
        let mut pair = Pair::protected(cluster);
        shell(&pair.cluster, FILL);
        // This is how a session ends if the disk has filled during its upload.
        let peer = "sleepy".parse().unwrap();
        let cancel = Default::default();
        let volume = pair.cluster.assignment.id();
        Permit::acquire(
            &pair.happy.shared,
            &peer,
            &cancel,
            volume,
            Access::Read,
            &mut || (),
        )
        .unwrap()
        .maintain(&pair.cluster.password, true);
        let subject = Subject::Maintenance(volume);
        assert!(pair.happy.shared.state().problems.contains_key(&subject));

        shell(&pair.cluster, FREE);
        // Scheduled backups, because maintenance yields to a requested one.
        pair.cluster.set_interval(&BOTH, 1);
        wait_until("maintenance succeeds", || {
            !pair.happy.shared.state().problems.contains_key(&subject)
        });
        pair.cluster.set_interval(&BOTH, 3600);
        pair.wait_for(true, &[]);
        pair
    });
}

#[test]
fn as_root_update_that_failed_on_a_full_disk_is_retried_without_a_backup() {
    with_disk(EXT4, |cluster| {
        let mut pair = Pair::protected(cluster);
        shell(&pair.cluster, FILL);
        // The repository stores the assignment.
        pair.cluster.set_interval(&BOTH, 7200);
        pair.cluster
            .wait_for_report("happy", |report| report.facts.is_full);

        shell(&pair.cluster, FREE);
        pair.wait_for(true, &[]);
        assert_eq!(pair.cluster.history("happy").len(), 1);
        pair
    });
}

#[test]
fn as_root_upgrade_waits_for_the_disk_of_the_earlier_release() {
    with_disk(EXT4, |cluster| {
        let pair = Pair::protected(cluster).restart_backup_node(|cluster| {
            shell(
                cluster,
                "rm usb/.hepto-store ../volumes/store.json; umount usb",
            );
        });
        let mut pair = pair.restart_backup_node(|_| ());
        assert_refused_until_mounted(&mut pair);
        pair
    });
}

#[test]
fn as_root_first_use_waits_for_a_disk_in_fstab() {
    let setup = "mkfs.ext4 -q disk; mount -t tmpfs tmpfs /etc
        echo LABEL=backup $PWD/usb/ ext4 nofail 0 2 >/etc/fstab";
    with_disk(setup, |cluster| {
        let mut pair = Pair::start(cluster).restart_backup_node(|_| ());
        assert_refused_until_mounted(&mut pair);
        pair
    });
}

#[test]
fn as_root_swapped_disk_is_refused_until_it_is_accepted() {
    with_disk(EXT4, |cluster| {
        let mut pair = Pair::protected(cluster);
        shell(&pair.cluster, "mount -t tmpfs tmpfs usb");
        assert_refused(&mut pair);
        let guide = include_str!("../../../../../docs/host/storage.md");
        let accept = guide.lines().find(|line| line.starts_with("truncate"));
        shell(
            &pair.cluster,
            &accept.unwrap().replace("/mnt/usb/hepto", "usb"),
        );
        pair.assert_backup_works();
        pair.wait_for(true, &[]);
        // This reveals the first disk, whose marker is no longer valid.
        shell(&pair.cluster, UNMOUNT);
        assert_refused(&mut pair);
        pair
    });
}

#[test]
fn as_root_copy_of_the_disk_keeps_the_history() {
    with_disk(EXT4, |cluster| {
        let mut pair = Pair::protected(cluster).restart_backup_node(|cluster| {
            shell(
                cluster,
                "mkdir new; cp -a usb/. new; umount usb; mount --bind new usb",
            );
        });
        pair.wait_for(true, &[]);
        pair.assert_restore_works();
        pair
    });
}

#[test]
fn as_root_read_only_disk_serves_restores() {
    with_disk(EXT4, |cluster| {
        let mut pair = Pair::protected(cluster);
        shell(&pair.cluster, "mount -o remount,ro usb");
        assert_refused(&mut pair);
        pair.assert_restore_works();
        shell(&pair.cluster, "mount -o remount,rw usb");
        pair.wait_for(true, &[]);
        pair.assert_backup_works();
        pair
    });
}

#[test]
fn as_root_unplugged_disk_is_reported_although_it_stays_mounted() {
    with_disk(EXT4, |cluster| {
        let mut pair = Pair::protected(cluster);
        let unplug = "sync -f usb; cp disk saved; truncate -s 0 disk
            losetup --set-capacity $(findmnt -no SOURCE usb)";
        shell(&pair.cluster, unplug);
        pair.assert_backup_fails();
        pair.cluster
            .wait_for_report("happy", |report| report.facts.is_store_unavailable);
        shell(&pair.cluster, &format!("{UNMOUNT}; mv saved disk; {MOUNT}"));
        pair.wait_for(true, &[]);
        pair.assert_backup_works();
        pair
    });
}

#[test]
fn as_root_unmount_during_an_upload_leaves_the_mount_point_empty() {
    struct Unmount<'a>(&'a Cluster);
    impl std::io::Read for Unmount<'_> {
        fn read(&mut self, buffer: &mut [u8]) -> std::io::Result<usize> {
            shell(self.0, UNMOUNT);
            b"pack".as_slice().read(buffer)
        }
    }
    with_disk(EXT4, |cluster| {
        let mut pair = Pair::protected(cluster);
        let store = pair.happy.shared.settings.store.open();
        let cluster = &pair.cluster;
        let volume = cluster.assignment.id().to_string();
        let id = content_id(b"pack");
        let session = store
            .write(&volume, &cluster.password, 1, SnapshotKind::Regular)
            .unwrap();
        assert!(
            session
                .upload(FileType::Pack, &id, 4, &mut Unmount(cluster))
                .is_err()
        );
        assert!(session.create(FileType::Pack, &id, b"pack").is_err());
        drop(session);
        assert_refused_until_mounted(&mut pair);
        pair
    });
}

/// Backs up, prunes and restores beside the owner's files, before and after a reboot.
fn assert_file_system_works(format: &str, mount: &str) {
    let others = "mkdir usb/photos usb/.Trashes 'usb/System Volume Information'; echo x >usb/notes";
    with_disk(&format!("{format} disk; {mount}; {others}"), |cluster| {
        let mut pair = Pair::protected(cluster);
        for _ in 0..5 {
            backups::write_large_file(&pair.cluster);
            pair.assert_backup_works();
        }
        let store = pair.happy.shared.settings.store.open();
        let mut pair = pair.restart_backup_node(|cluster| {
            let volume = cluster.assignment.id().to_string();
            let now = hepto_volume::system::now();
            let report = store.maintain(&volume, &cluster.password, now.wall, &mut drop);
            assert_eq!(report.unwrap().damaged_files, 0);
            shell(
                cluster,
                &format!("umount usb; {mount}; ls usb/notes usb/photos"),
            );
        });
        pair.assert_backup_works();
        pair.wait_for(true, &[]);
        pair
    });
}

#[test]
fn as_root_ext4_works() {
    assert_file_system_works("mkfs.ext4 -q", MOUNT);
}

#[test]
fn as_root_xfs_works() {
    assert_file_system_works("mkfs.xfs -q", MOUNT);
}

#[test]
fn as_root_btrfs_works() {
    assert_file_system_works("mkfs.btrfs -q", MOUNT);
}

#[test]
fn as_root_exfat_works() {
    assert_file_system_works("mkfs.exfat", "mount -t exfat-fuse -o loop disk usb");
}

#[test]
fn as_root_ntfs_works() {
    assert_file_system_works("mkfs.ntfs -qQF", "mount -t ntfs-3g -o loop disk usb");
}

#[test]
fn as_root_fat32_with_fusefat_is_refused() {
    with_disk(
        "mkfs.vfat -F 32 disk; fusefat -o rw+ disk usb >/dev/null 2>&1",
        |cluster| {
            let mut pair = Pair::start(cluster);
            pair.wait_for(false, DISK);
            pair.assert_backup_fails();
            assert!(!pair.repository().exists());
            pair
        },
    );
}

//! Images move between distributions. `tests/vm/tests/data-disk.sh` shows that with two real ones.

use std::fs;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use hepto_diagnostic::Code;
use hepto_sandbox::disk::{Mirror, Progress};

use crate::host::{Node, on_host, shell};
use crate::volumes::{IMAGE, STORAGE, in_volumes, populate, refusal, start, verify};

const DISK_IMAGE: &str = "/srv/grumpy/disk.img";
const REFERENCE: &str = include_str!("../../docs/reference/storage.md");

/// The node must name the feature, advise no repair, and leave the image as it is.
fn expect_unsupported(layout: &str, image: &str, code: Code, feature: &str) -> Result<()> {
    let fingerprint = format!("stat --format=%i,%s {image}; head -c 16M {image} | cksum");
    let before = shell(&fingerprint)?;
    let error = refusal(layout)?;
    let text = format!("{error}: {}", error.diagnostic().fix().context("a fix")?);
    assert_eq!(error.code(), code, "{text}");
    ensure!(text.contains(feature), "{text}");
    for word in ["damaged", "repair", "fsck"] {
        ensure!(!text.contains(word), "{text}");
    }
    assert_eq!(shell(&fingerprint)?, before);
    Ok(())
}

#[test]
fn new_images_have_only_features_of_the_oldest_kernel() {
    on_host(async {
        let defaults = "[fs_types]\next4 = {\nfeatures = has_journal,extent,metadata_csum,\
                        metadata_csum_seed,orphan_file,fast_commit\n}\n";
        fs::write("/etc/mke2fs.conf", defaults)?;
        populate(&mut Node::new("grumpy")?, "image limit").await?;
        let xfs = shell(&format!(
            "xfs_db -r -c 'sb 0' -c 'print features_ro_compat features_incompat' {IMAGE}"
        ))?;
        // finobt and reflink; ftype and sparse inodes.
        assert_eq!(xfs, "features_ro_compat = 0x5\nfeatures_incompat = 0x3");
        let ext4 = shell(&format!(
            "LC_ALL=C dumpe2fs -h {DISK_IMAGE} | sed -n 's/^Filesystem features: *//p'"
        ))?;
        assert_eq!(
            ext4,
            "has_journal ext_attr resize_inode dir_index filetype extent 64bit flex_bg \
             sparse_super large_file huge_file dir_nlink extra_isize metadata_csum"
        );
        Ok(())
    });
}

#[test]
fn unknown_xfs_feature_is_not_damage() {
    on_host(async {
        let mut node = Node::new("grumpy")?;
        let sum = populate(&mut node, "image").await?;
        for (field, flags) in [("incompat", 0x3), ("ro_compat", 0x5)] {
            shell(&format!("cp --sparse=always {IMAGE} /mnt/original"))?;
            let flags = flags | (1 << 30);
            shell(&format!(
                "xfs_db -x -c 'sb 0' -c 'write -d features_{field} {flags}' {IMAGE}"
            ))?;
            let feature = format!("{field} bit 30");
            for layout in ["image", "plain"] {
                expect_unsupported(layout, IMAGE, Code::E_VOLUME_STORAGE, &feature)?;
            }
            shell(&format!("mv /mnt/original {IMAGE}"))?;
        }
        verify(&mut node, "image", &sum).await
    });
}

#[test]
fn feature_flag_with_a_wrong_checksum_is_damage() {
    on_host(async {
        populate(&mut Node::new("grumpy")?, "image").await?;
        shell(&format!(
            "printf @ | dd of={IMAGE} bs=1 seek=216 conv=notrunc"
        ))?;
        let fix = refusal("image")?.diagnostic().fix().context("a fix")?;
        ensure!(fix.contains("xfs_repair"), "{fix}");
        Ok(())
    });
}

#[test]
fn unknown_ext4_feature_is_not_damage() {
    on_host(async {
        let mut node = Node::new("grumpy")?;
        fs::create_dir(&node.settings.directory)?;
        let sum = populate(&mut node, "limit").await?;
        shell(&format!("cp --sparse=always {DISK_IMAGE} /mnt/original"))?;
        let restore = format!("cp --sparse=always /mnt/original {DISK_IMAGE}");
        let code = Code::E_LIMITS_DISK_FEATURES;
        for feature in ["FEATURE_C30", "FEATURE_R30", "FEATURE_I30"] {
            shell(&format!(
                "{restore}; debugfs -w -R 'feature {feature}' {DISK_IMAGE}"
            ))?;
            expect_unsupported("limit", DISK_IMAGE, code, feature)?;
        }

        // An e2fsck that is newer than the kernel accepts the last of them.
        shell("mount --bind /bin/true $(command -v e2fsck)")?;
        expect_unsupported("plain", DISK_IMAGE, code, "incompat bit 30")?;
        let error = start(&mut node, "limit").await.err();
        let error = format!("{:#}", error.context("the node started")?);
        ensure!(error.contains("incompat bit 30"), "{error}");

        shell(&restore)?;
        verify(&mut node, "limit", &sum).await
    });
}

#[test]
fn documented_command_extends_timestamps_and_a_storage_move_keeps_them() {
    const YEAR_2040: &str = "2208988800";
    const READ_TIME: &str = "stat --format=%Y late";
    on_host(async {
        let mut node = Node::new("grumpy")?;
        let write_time = format!("touch --date=@{YEAR_2040} late; {READ_TIME}");
        let sum = populate(&mut node, "image").await?;
        let sandbox = start(&mut node, "image").await?;
        let time = in_volumes(&node, &format!("{write_time}; rm late"))?;
        assert_eq!(time, i32::MAX.to_string());
        node.stop(sandbox).await?;

        let command = REFERENCE.lines().find(|line| line.starts_with("xfs_admin"));
        shell(&format!("cd {STORAGE}; {}", command.context("a command")?))?;
        verify(&mut node, "image", &sum).await?;
        let sandbox = start(&mut node, "image").await?;
        in_volumes(&node, &write_time)?;
        node.stop(sandbox).await?;

        let copy = Path::new("/srv/copy");
        Mirror::new("/srv/grumpy".into(), copy.into(), 0).update(false, &Progress::default())?;
        fs::rename(copy.join("rancher/storage/volumes.img"), IMAGE)?;
        let sandbox = start(&mut node, "image").await?;
        assert_eq!(in_volumes(&node, READ_TIME)?, YEAR_2040);
        node.stop(sandbox).await
    });
}

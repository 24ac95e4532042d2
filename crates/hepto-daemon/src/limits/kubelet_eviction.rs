//! kubelet's thresholds for removing images and evicting pods when `limits.disk` is nearly full.
//!
//! By default they are percentages of the file system's size, which is the size of `disk.img`. Pods
//! may have far less than that: the image never shrinks, and it may be larger than the host's disk.
//! So the eviction thresholds are given in bytes, and are capped.

use hepto_config::Config;
use hepto_sandbox::disk;

/// The threshold for limits of 10 GiB and more. The cap makes it fit whatever the host's disk has
/// free.
const MAX_THRESHOLD_BYTES: u64 = 512 << 20;
/// k3s's default for `eviction-hard`, in percent of the file system.
pub(super) const DEFAULT_THRESHOLD_PERCENT: u64 = 5;
/// k3s's default for `eviction-minimum-reclaim`, in percent of the file system.
pub(super) const DEFAULT_RECLAIM_PERCENT: u64 = 10;
/// Free space at which kubelet starts and stops removing unused images by default, in percent of
/// the file system.
const IMAGE_GC_FREE_PERCENT: (u64, u64) = (15, 20);

/// Free bytes below which kubelet evicts pods. It stops at twice as much.
pub(super) fn threshold(limit: u64) -> u64 {
    (limit * DEFAULT_THRESHOLD_PERCENT / 100).min(MAX_THRESHOLD_BYTES)
}

/// kubelet's arguments. None for a node without `disk.img`.
pub(super) fn arguments(config: &Config) -> Vec<String> {
    let Some(size) = disk::image_size(&config.node_directory()) else {
        return Vec::new();
    };
    let limit = match config.limits.disk {
        Some(limit) if limit <= size || disk::can_grow_online() => limit,
        _ => size,
    };
    let mut arguments = eviction_arguments(limit).to_vec();
    // kubelet exits if the low threshold is above the high one, so ours must not be mixed with the
    // operator's.
    if !is_set_by_operator(config, "image-gc-") {
        arguments.extend(image_gc_arguments(limit, size).into_iter().flatten());
    }
    arguments
}

/// The value of kubelet's `eviction-hard`. It is valid before `disk.img` is created.
pub fn hard_thresholds(config: &Config) -> String {
    let arguments = config.k3s.as_ref().map_or(&[][..], |k3s| &k3s.args);
    let image_size = disk::image_size(&config.node_directory());
    select_thresholds(arguments, config.limits.disk.or(image_size))
}

fn select_thresholds(k3s_arguments: &[String], limit: Option<u64>) -> String {
    let mut arguments = k3s_arguments.iter().rev();
    let by_operator = arguments.find_map(|argument| argument.split_once("eviction-hard="));
    match (by_operator, limit) {
        (Some((_, value)), _) => value.to_owned(),
        (None, Some(limit)) => format!("nodefs.available<{}", threshold(limit)),
        (None, None) => format!("nodefs.available<{DEFAULT_THRESHOLD_PERCENT}%"),
    }
}

/// Whether `k3s.args` mentions a kubelet flag.
pub(super) fn is_set_by_operator(config: &Config, flag: &str) -> bool {
    let mut arguments = config.k3s.iter().flat_map(|k3s| &k3s.args);
    arguments.any(|argument| argument.contains(flag))
}

fn eviction_arguments(limit: u64) -> [String; 2] {
    let bytes = threshold(limit);
    [
        format!("eviction-hard=imagefs.available<{bytes},nodefs.available<{bytes}"),
        format!("eviction-minimum-reclaim=imagefs.available={bytes},nodefs.available={bytes}"),
    ]
}

/// Scales the thresholds to a limit below the image's size. kubelet takes only whole percentages,
/// and 100 turns the removal off.
fn image_gc_arguments(limit: u64, size: u64) -> Option<[String; 2]> {
    let (start, stop) = IMAGE_GC_FREE_PERCENT;
    (limit < size).then(|| {
        let start = (start * limit / size).max(1);
        let stop = (stop * limit / size).max(start + 1);
        [
            format!("image-gc-high-threshold={}", 100 - start),
            format!("image-gc-low-threshold={}", 100 - stop),
        ]
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;
    const GIB: u64 = 1 << 30;

    #[test]
    fn thresholds_come_from_the_operator_or_the_limit_or_k3s() {
        let arguments = ["--kubelet-arg=eviction-hard=nodefs.available<1Gi".to_owned()];
        let limit = Some(200 * GIB);
        assert_eq!(select_thresholds(&arguments, limit), "nodefs.available<1Gi");
        assert_eq!(select_thresholds(&[], limit), "nodefs.available<536870912");
        assert_eq!(select_thresholds(&[], None), "nodefs.available<5%");
    }

    #[test]
    fn threshold_is_a_capped_share_of_the_limit() {
        assert_eq!(threshold(2 * GIB) / MIB, 102);
        assert_eq!(threshold(5 * GIB), 256 * MIB);
        assert_eq!(threshold(200 * GIB), 512 * MIB);
        assert_eq!(
            eviction_arguments(5 * GIB),
            [
                "eviction-hard=imagefs.available<268435456,nodefs.available<268435456",
                "eviction-minimum-reclaim=imagefs.available=268435456,nodefs.available=268435456",
            ]
        );
    }

    #[test]
    fn image_gc_follows_a_lowered_limit() {
        let scaled = |limit, size| {
            image_gc_arguments(limit * GIB, size * GIB).map(|arguments| arguments.join(" "))
        };
        let expected = |high, low| {
            Some(format!(
                "image-gc-high-threshold={high} image-gc-low-threshold={low}"
            ))
        };
        assert_eq!(scaled(50, 50), None);
        assert_eq!(scaled(25, 50), expected(93, 90));
        assert_eq!(scaled(5, 50), expected(99, 98));
        assert_eq!(scaled(2, 1024), expected(99, 98));
    }
}

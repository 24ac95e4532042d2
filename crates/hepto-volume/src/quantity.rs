//! Kubernetes quantities, and the kubelet's eviction thresholds.

/// Returns how many of a file system's `free` bytes can be filled before the kubelet evicts pods.
/// `thresholds` has the syntax of the kubelet's `--eviction-hard`.
pub fn available_before_eviction(thresholds: &str, size: u64, free: u64) -> u64 {
    let bytes = |threshold: &str| {
        // Images and volumes share a file system.
        let ("nodefs.available" | "imagefs.available", value) = threshold.trim().split_once('<')?
        else {
            return None;
        };
        match value.strip_suffix('%') {
            // For the kubelet, this disables the threshold.
            Some("100") => None,
            Some(percent) => Some((size as f64 * percent.parse::<f64>().ok()? / 100.0) as u64),
            None => parse_quantity(value),
        }
    };
    free.saturating_sub(thresholds.split(',').filter_map(bytes).max().unwrap_or(0))
}

/// Converts a Kubernetes quantity, such as `10Gi`, to bytes.
pub fn parse_quantity(text: &str) -> Option<u64> {
    if let Ok(bytes) = text.parse::<f64>() {
        return Some(bytes as u64);
    }
    let (text, base) = text
        .strip_suffix('i')
        .map_or((text, 1000.0), |rest| (rest, 1024.0));
    let (number, prefix) = text.split_at_checked(text.len().checked_sub(1)?)?;
    // Milli, not mega.
    if prefix == "m" {
        return None;
    }
    let exponent = "KMGTPE".find(&prefix.to_uppercase())?;
    Some((number.parse::<f64>().ok()? * f64::powi(base, exponent as i32 + 1)) as u64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quantities_are_converted_to_bytes() {
        let parsed = ["10Gi", "1.5M", "2k", "1e3", "500m", "", "é"].map(parse_quantity);
        let valid = [10 << 30, 1_500_000, 2000, 1000].map(Some);
        assert_eq!((&parsed[..4], &parsed[4..]), (&valid[..], &[None; 3][..]));
    }

    #[test]
    fn eviction_threshold_is_not_available() {
        const GB: u64 = 1_000_000_000;
        for (thresholds, expected) in [
            ("nodefs.available<5%", 18 * GB),
            ("nodefs.available<1G,imagefs.available<10.5%", 25 * GB / 2),
            ("nodefs.available<536870912", 23 * GB - (512 << 20)),
            ("nodefs.available<30Gi", 0),
            ("memory.available<1Gi,nodefs.available<100%", 23 * GB),
        ] {
            let available = available_before_eviction(thresholds, 100 * GB, 23 * GB);
            assert_eq!(available, expected, "{thresholds}");
        }
    }
}

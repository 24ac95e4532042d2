//! `[limits]`: the resources that the host's owner grants. Limits too low for k3s to work are
//! rejected.

use hepto_base::units;
use hepto_diagnostic::{Diagnostic, diagnostic};

use super::Checker;
use super::units::explain;
use crate::Limits;
use crate::file::{BandwidthValue, LimitsSection, Spanned, Text};

/// The k3s documentation requires 512 MB for an agent. A server with its datastore needs about
/// twice that before any pod runs.
const MIN_MEMORY: u64 = 512 << 20;
const MIN_MASTER_MEMORY: u64 = 1 << 30;
/// In millicores. The kubelet alone uses about 100, and loses its lease if throttled.
const MIN_MILLICORES: u32 = 250;
/// The largest `CONFIG_NR_CPUS` on x86-64.
const MAX_CORES: f64 = 8192.0;
/// k3s and its shims run a few hundred threads before the first pod.
const MIN_PIDS: u32 = 512;
/// The unpacked k3s images take 1 GB, and the kubelet evicts pods before the last 10% of the rest
/// is used.
const MIN_DISK: u64 = 2 << 30;
/// Larger than any disk (ext4 with 4 KiB blocks supports up to 1 EiB).
const MAX_DISK: u64 = 1 << 50;
/// In bits per second. Below this, an image pull takes hours and a full-size packet 100 ms.
const MIN_RATE: u64 = 1_000_000;
/// In bits per second. The kernel's traffic class stores bytes per second in 32 bits.
const MAX_RATE: u64 = 32_000_000_000;

/// Returns the limits, or `None` if any is invalid.
pub(super) fn limits(
    file: &LimitsSection,
    k3s: bool,
    is_master: bool,
    checker: &mut Checker<'_>,
) -> Option<Limits> {
    if !k3s {
        warn_unused(file, checker);
    }
    let memory = file.memory.as_ref();
    let memory = memory.map(|text| parse_memory(text, is_master, checker));
    let cpu = file.cpu.as_ref().map(|value| parse_cpu(value, checker));
    let pids = file.pids.as_ref().map(|value| parse_pids(value, checker));
    let disk = file.disk.as_ref().map(|text| parse_disk(text, checker));
    let bandwidth = file.bandwidth.as_ref();
    let bandwidth = bandwidth.map(|value| parse_bandwidth(value, checker));
    let (up, down) = bandwidth.unwrap_or(Some((None, None)))?;
    Some(Limits {
        memory: valid_or_unset(memory)?,
        cpu: valid_or_unset(cpu)?,
        pids: valid_or_unset(pids)?,
        disk: valid_or_unset(disk)?,
        up,
        down,
        auto_shaping: file.auto_shaping.as_ref().is_none_or(|on| *on.get_ref()),
    })
}

/// Returns `None` if the value is invalid, and `Some(None)` if it is not set.
#[allow(clippy::option_option)]
fn valid_or_unset<T>(value: Option<Option<T>>) -> Option<Option<T>> {
    match value {
        Some(None) => None,
        Some(valid) => Some(valid),
        None => Some(None),
    }
}

/// Warns about limits that have no effect, because without k3s there is no sandbox.
fn warn_unused(file: &LimitsSection, checker: &mut Checker<'_>) {
    let given = [
        ("memory", file.memory.as_ref().map(Spanned::span)),
        ("cpu", file.cpu.as_ref().map(Spanned::span)),
        ("pids", file.pids.as_ref().map(Spanned::span)),
        ("disk", file.disk.as_ref().map(Spanned::span)),
    ];
    for (key, span) in given {
        let Some(span) = span else { continue };
        checker.report_at(span, diagnostic!(W_LIMITS_MESH_ONLY, key));
    }
}

fn parse_memory(text: &Text, is_master: bool, checker: &mut Checker<'_>) -> Option<u64> {
    let min = match is_master {
        true => MIN_MASTER_MEMORY,
        false => MIN_MEMORY,
    };
    let written = text.get_ref();
    let diagnostic = match units::parse_size(written) {
        Ok(bytes) if bytes >= min => return Some(bytes),
        Ok(_) => {
            let min = units::format_size(min);
            match is_master {
                true => diagnostic!(E_LIMITS_MEMORY::too_low_for_master, size = written, min),
                false => diagnostic!(E_LIMITS_MEMORY::too_low, size = written, min),
            }
        }
        Err(error) => explain(
            error,
            diagnostic!(E_LIMITS_MEMORY::malformed, value = written),
        ),
    };
    checker.report_at(text.span(), diagnostic);
    None
}

fn parse_disk(text: &Text, checker: &mut Checker<'_>) -> Option<u64> {
    const MIB: u64 = 1 << 20;
    let written = text.get_ref();
    let diagnostic = match units::parse_size(written) {
        Ok(bytes) if (MIN_DISK..=MAX_DISK).contains(&bytes) => return Some(bytes / MIB * MIB),
        Ok(bytes) if bytes < MIN_DISK => {
            let min = units::format_size(MIN_DISK);
            diagnostic!(E_LIMITS_DISK::too_low, size = written, min)
        }
        Ok(_) => diagnostic!(E_LIMITS_DISK::too_high, size = written),
        Err(error) => explain(
            error,
            diagnostic!(E_LIMITS_DISK::malformed, value = written),
        ),
    };
    checker.report_at(text.span(), diagnostic);
    None
}

fn parse_cpu(value: &Spanned<f64>, checker: &mut Checker<'_>) -> Option<u32> {
    let cores = *value.get_ref();
    let millicores = (cores * 1000.0).round();
    if (f64::from(MIN_MILLICORES)..=MAX_CORES * 1000.0).contains(&millicores) {
        // Within this range the value is a small positive integer.
        #[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss)]
        return Some(millicores as u32);
    }
    let diagnostic = if millicores < f64::from(MIN_MILLICORES) {
        diagnostic!(E_LIMITS_CPU::too_low, cores)
    } else {
        diagnostic!(E_LIMITS_CPU::too_high, cores)
    };
    checker.report_at(value.span(), diagnostic);
    None
}

fn parse_pids(value: &Spanned<i64>, checker: &mut Checker<'_>) -> Option<u32> {
    // The kernel's `PID_MAX_LIMIT`.
    const MAX_PIDS: u32 = 4 << 20;
    let written = *value.get_ref();
    match u32::try_from(written) {
        Ok(pids) if (MIN_PIDS..=MAX_PIDS).contains(&pids) => return Some(pids),
        _ => {}
    }
    let (count, min, max) = (written, MIN_PIDS, MAX_PIDS);
    let diagnostic = if count < min.into() {
        diagnostic!(E_LIMITS_PIDS::too_low, count, min, max)
    } else {
        diagnostic!(E_LIMITS_PIDS::too_high, count, min, max)
    };
    checker.report_at(value.span(), diagnostic);
    None
}

type Rates = (Option<u64>, Option<u64>);

fn parse_bandwidth(value: &Spanned<BandwidthValue>, checker: &mut Checker<'_>) -> Option<Rates> {
    let BandwidthValue { up, down } = value.get_ref();
    let symmetric = up == down;
    let mut rate = |text: Option<&String>| -> Option<Option<u64>> {
        let Some(text) = text else { return Some(None) };
        match parse_rate(text) {
            Ok(rate) => Some(Some(rate)),
            Err(diagnostic) => {
                checker.report_at(value.span(), diagnostic);
                None
            }
        }
    };
    if symmetric {
        let rate = rate(up.as_ref())?;
        return Some((rate, rate));
    }
    let (up, down) = (rate(up.as_ref()), rate(down.as_ref()));
    Some((up?, down?))
}

fn parse_rate(text: &str) -> Result<u64, Diagnostic> {
    match units::parse_bit_rate(text) {
        Ok(rate) if (MIN_RATE..=MAX_RATE).contains(&rate) => Ok(rate),
        Ok(rate) if rate < MIN_RATE => Err(diagnostic!(E_LIMITS_BANDWIDTH::too_low, rate = text)),
        Ok(_) => Err(diagnostic!(E_LIMITS_BANDWIDTH::too_high, rate = text)),
        Err(error) => Err(explain(
            error,
            diagnostic!(E_LIMITS_BANDWIDTH::malformed, value = text),
        )),
    }
}

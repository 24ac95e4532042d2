//! Events, and the messages that they cause.

mod delivery;
mod failed_disk;
mod mixed_versions;
mod mutes;
mod outages;
mod pod_start;
mod problems;
mod renaming;
mod senders;
mod subjects;
mod whole_node;

use hepto_cluster_status::testing;
use hepto_diagnostic::{Code, Details, Role, Rules, Scope, Subjects, Text, diagnostic, text};

use super::*;

const DAY: u64 = 24 * 60;

/// Returns one cluster per seed. `HEPTO_SIM_SEEDS` sets their number, and `HEPTO_SIM_SEED` selects one.
fn clusters(sizes: &[usize]) -> impl Iterator<Item = Simulation> {
    let number = |name| Some(std::env::var(name).ok()?.parse::<usize>().unwrap());
    let seeds = match number("HEPTO_SIM_SEED") {
        Some(seed) => seed..seed + 1,
        None => 0..number("HEPTO_SIM_SEEDS").unwrap_or(2),
    };
    seeds.map(|seed| Simulation::new(seed as u64, sizes[seed % sizes.len()]))
}

fn problem(code: Code, what: &str) -> Problem {
    problem_about(code, what, &[])
}

fn problem_about(code: Code, what: &str, subjects: &[(Role, &str)]) -> Problem {
    let mut details = Details {
        subjects: Some(Subjects::default()),
        ..Details::default()
    };
    for (role, name) in subjects {
        details.add(*role, name);
    }
    Problem {
        code: code.to_string(),
        hint: code.is_hint(),
        what: what.into(),
        fix: Some("do this".into()),
        details,
        cluster_wide: Rules::of(code.as_str(), None).scope != Scope::Node,
        ..Problem::default()
    }
}

fn full_disk() -> Vec<Problem> {
    vec![problem(Code::W_LIMITS_DISK_HOST, "the disk is nearly full")]
}

/// The backup of a volume of mars is late on `node`.
fn late(volume: &str, node: &str) -> Problem {
    let age = Duration::from_hours(5);
    Problem::from(&diagnostic!(
        W_VOLUME_LATE::old,
        volume,
        primary = "mars",
        node,
        age
    ))
}

fn crashing(namespace: &str, workload: &str) -> Problem {
    Problem::from(&diagnostic!(
        W_WORKLOAD_CRASHING::exits,
        namespace,
        workload,
        pod = workload,
        container = workload,
        reason = "Error (1)"
    ))
}

/// A site of the application blog has no pod.
fn site_down(host: &str) -> Problem {
    Problem::from(&diagnostic!(
        W_SITE_DOWN::no_pod,
        host,
        namespace = "blog",
        service = "web",
        kind = "Ingress"
    ))
}

fn failed_disk(applications: &str) -> Problem {
    Problem::from(&diagnostic!(
        E_VOLUME_DISK::failed,
        disk = "/srv (/dev/sda1)",
        node = "mars",
        error = "Read-only file system",
        applications,
        impact = text!(volume_disk_impact, applications),
        recovery = Text::verbatim("")
    ))
}

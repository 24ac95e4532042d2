//! Sizes, durations and seeds that a developer can override: `HEPTO_PARAMS=files=1000,snapshots=5`.

use std::env;
use std::fmt::Display;
use std::str::FromStr;

const VARIABLE: &str = "HEPTO_PARAMS";

/// The name of each parameter. `docs/development/test-variables.md` describes them.
const PARAMETERS: [&str; 12] = [
    "database-mb",
    "files",
    "idle-seconds",
    "loss-minutes",
    "nodes",
    "restores",
    "round-trip-ms",
    "rounds",
    "seed",
    "snapshots",
    "standby-gb",
    "total-mb",
];

/// Returns the value of a parameter, or `default` if it is not set.
///
/// # Panics
/// If a name is unknown, or the value is invalid.
#[must_use]
pub fn parameter<T: FromStr<Err: Display>>(name: &str, default: T) -> T {
    assert!(PARAMETERS.contains(&name), "add {name} to PARAMETERS");
    let assignments = env::var(VARIABLE).unwrap_or_default();
    match find(&assignments, name) {
        Ok(value) => value.unwrap_or(default),
        Err(error) => panic!("{VARIABLE}: {error}"),
    }
}

fn find<T: FromStr<Err: Display>>(assignments: &str, wanted: &str) -> Result<Option<T>, String> {
    let mut found = None;
    for assignment in assignments.split_terminator(',') {
        let (name, value) = assignment.split_once('=').unwrap_or((assignment, ""));
        if !PARAMETERS.contains(&name) {
            return Err(format!("{name:?} is not one of {PARAMETERS:?}"));
        }
        if name == wanted {
            let parsed = value.parse::<T>();
            found = Some(parsed.map_err(|error| format!("{assignment}: {error}"))?);
        }
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::find;

    #[test]
    fn value_is_found_and_mistakes_are_rejected() {
        assert_eq!(find::<u32>("seed=7,files=10", "files"), Ok(Some(10)));
        assert_eq!(find::<u32>("", "files"), Ok(None));
        for mistake in ["file=10", "files", "files=many", "files=1,sead=7"] {
            assert!(find::<u32>(mistake, "files").is_err(), "{mistake}");
        }
    }
}

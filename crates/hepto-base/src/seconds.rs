//! Durations in reports, state files and messages between nodes.

use std::fmt;
use std::time::Duration;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A duration that is serialized and displayed as a number of whole seconds. Compute with [`Duration`].
#[derive(
    Debug, Default, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(transparent)]
pub struct Seconds(pub u64);

impl Seconds {
    /// Converts to a [`Duration`].
    pub const fn duration(self) -> Duration {
        Duration::from_secs(self.0)
    }

    /// Adds two durations, such as an age and the time since it was reported.
    pub const fn saturating_add(self, other: Seconds) -> Seconds {
        Seconds(self.0.saturating_add(other.0))
    }
}

impl From<Duration> for Seconds {
    /// Truncates to whole seconds.
    fn from(duration: Duration) -> Self {
        Seconds(duration.as_secs())
    }
}

impl fmt::Display for Seconds {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

// Deriving this would copy the type's documentation into the published schemas.
impl JsonSchema for Seconds {
    fn inline_schema() -> bool {
        true
    }

    fn schema_name() -> std::borrow::Cow<'static, str> {
        u64::schema_name()
    }

    fn json_schema(generator: &mut schemars::SchemaGenerator) -> schemars::Schema {
        u64::json_schema(generator)
    }
}

#[cfg(test)]
mod tests {
    use schemars::schema_for;

    use super::*;

    #[test]
    fn encoding_and_schema_are_those_of_an_integer() {
        let seconds = Seconds::from(Duration::from_millis(90_999));
        assert_eq!(serde_json::to_string(&seconds).unwrap(), "90");
        assert_eq!(serde_json::from_str::<Seconds>("90").unwrap(), seconds);
        assert_eq!(schema_for!(Option<Seconds>), schema_for!(Option<u64>));
    }
}

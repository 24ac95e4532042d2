//! The reasons why an update fails, and how long each delays the next attempt.

use std::time::Duration;

use hepto_base::{Backoff, Seconds};
use hepto_diagnostic::{Diagnostic, Text, diagnostic, text};
use serde::{Deserialize, Serialize};

/// Backoff after consecutive transient failures. The maximum is short because an
/// address usually changes during an outage.
const BACKOFF: Backoff = Backoff::from_secs(30, 300);
/// dyndns2 providers require 10 to 30 minutes after `911`.
const OUTAGE_DELAY: Duration = Duration::from_secs(1800);
const REFUSAL_DELAY: Duration = Duration::from_hours(1);
/// For a rate limit without `Retry-After`.
const RATE_LIMIT_DELAY: Duration = Duration::from_secs(600);
/// Consecutive retries that wait only for `Retry-After`.
const PROMPT_RETRIES: u32 = 2;
/// Bounds `Retry-After`, so that one bad header cannot stop the updates for good.
const MAX_RETRY_AFTER: Duration = Duration::from_hours(24);

/// A failed update.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Failure {
    /// The protocol forbids a retry until the user has acted. Holds the dyndns2 return code,
    /// followed by any explanation.
    Rejected(String),
    /// A refusal that does not show whether it is permanent: `KO`, an error message, or an HTTP
    /// client error. Holds the provider's reason.
    Refused(String),
    /// HTTP 429, or another error with `Retry-After`. Holds that header.
    RateLimited(Option<Seconds>),
    /// `911` or `dnserr`.
    Unavailable,
    /// Any other response.
    Unexpected(UnexpectedResponse),
    /// No complete response arrived in time.
    Timeout,
    /// The request could not be sent.
    Io(String),
}

/// A response that is neither a success nor a known error. Only its status is saved.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct UnexpectedResponse {
    status: u16,
    #[serde(skip)]
    excerpt: String,
}

impl Failure {
    /// `excerpt` is from the body, and must be free of secrets.
    pub fn unexpected(status: u16, excerpt: &str) -> Failure {
        let excerpt = excerpt.to_owned();
        Failure::Unexpected(UnexpectedResponse { status, excerpt })
    }

    /// Wraps a local error.
    pub fn io(error: impl ToString) -> Failure {
        Failure::Io(error.to_string())
    }

    /// The time until the next attempt after `count` consecutive failures.
    pub(crate) fn delay(&self, count: u32) -> Duration {
        let backoff = BACKOFF.delay(count.saturating_sub(1));
        match self {
            Failure::Rejected(_) | Failure::Refused(_) => REFUSAL_DELAY,
            Failure::RateLimited(Some(seconds)) => {
                // A takeover may be waiting, so only repeated responses cause a backoff.
                let min = if count > PROMPT_RETRIES {
                    backoff
                } else {
                    Duration::ZERO
                };
                // One more second, because the clock is rounded down.
                seconds.duration().clamp(min, MAX_RETRY_AFTER) + Duration::from_secs(1)
            }
            Failure::RateLimited(None) => RATE_LIMIT_DELAY,
            Failure::Unavailable => OUTAGE_DELAY,
            Failure::Unexpected(_) | Failure::Timeout | Failure::Io(_) => backoff,
        }
    }

    /// Whether the provider demands the delay, whatever the credentials.
    pub(crate) fn is_throttling(&self) -> bool {
        matches!(self, Failure::RateLimited(_) | Failure::Unavailable)
    }

    /// Whether a request with the same token for another name could succeed.
    pub fn may_concern_a_name(&self) -> bool {
        match self {
            Failure::Rejected(reason) => reason.starts_with("nohost"),
            failure => matches!(failure, Failure::Refused(_)),
        }
    }

    /// Describes the failure. `file` is the token file, quoted for a shell.
    pub(crate) fn diagnostic(&self, name: &str, file: &str, delay: Duration) -> Diagnostic {
        match self {
            Failure::Rejected(reason) => diagnostic!(E_DDNS_REJECTED, name, reason, file),
            _ => diagnostic!(W_DDNS_UPDATE, name, cause = self.cause(), delay),
        }
    }

    /// The cause, as a phrase for a message.
    pub fn cause(&self) -> Text {
        match self {
            Failure::Rejected(reason) | Failure::Refused(reason) => text!(ddns_refused, reason),
            Failure::RateLimited(_) => text!(ddns_rate_limited),
            Failure::Unavailable => text!(ddns_unavailable),
            Failure::Unexpected(UnexpectedResponse { status, excerpt }) => {
                if excerpt.is_empty() {
                    text!(ddns_unexpected, status)
                } else {
                    text!(ddns_unexpected_body, status, excerpt)
                }
            }
            Failure::Timeout => text!(ddns_timeout),
            Failure::Io(error) => Text::verbatim(error),
        }
    }
}

/// Returns the delay that follows `previous`. Saved states have their last delay
/// instead of a count of retries.
pub fn next_delay(backoff: Backoff, previous: Seconds) -> Seconds {
    let mut delays = (0..u64::BITS).map(|retries| backoff.delay(retries));
    let longer = delays.find(|delay| Seconds::from(*delay) > previous);
    longer.unwrap_or(backoff.max).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unexpected_response_is_shown_with_its_body_and_saved_as_its_status() {
        let failure = Failure::unexpected(502, "Bad Gateway");
        assert!(failure.cause().to_string().contains("502 (Bad Gateway)"));
        let saved = serde_json::to_string(&failure).unwrap();
        assert_eq!(saved, r#"{"unexpected":502}"#);
        let loaded: Failure = serde_json::from_str(&saved).unwrap();
        assert!(loaded.cause().to_string().ends_with("502"));
    }
}

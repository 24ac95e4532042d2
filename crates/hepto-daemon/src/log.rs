//! Logging of a running node: to the journal under systemd, otherwise to standard error.
//!
//! Every line at `warn` and above is a diagnostic, with the fields `code` and `fix`.
//! `rate_limit` bounds the number of lines, whatever causes them.

pub mod copy;
mod journal;
mod line;
mod rate_limit;

use std::io::IsTerminal;

use clap::ValueEnum;
use hepto_config::Config;
use hepto_diagnostic::{Diagnostic, diagnostic};
use tracing::Level;
use tracing::level_filters::LevelFilter;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{Layer, fmt};

use journal::Journal;
use rate_limit::RateLimitLayer;
pub use rate_limit::log_suppressed_counts;

/// Output format of the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum LogFormat {
    /// The journal under systemd, otherwise text
    Auto,
    /// One line of text per event
    Text,
    /// One JSON object per event
    Json,
}

impl LogFormat {
    /// The value as written on the command line.
    pub fn name(self) -> String {
        let value = self.to_possible_value();
        value.map_or_else(String::new, |value| value.get_name().to_owned())
    }
}

/// Installs the global logger. Journal entries carry the node and cluster names of `config`.
///
/// # Errors
/// `E-RUN-LOG` if `HEPTO_LOG` is not a valid level.
pub fn start(format: LogFormat, config: Option<&Config>) -> anyhow::Result<()> {
    // An empty value counts as unset: that is how a systemd drop-in resets a variable.
    let level = std::env::var("HEPTO_LOG")
        .ok()
        .filter(|level| !level.is_empty());
    let filter = filter(level.as_deref().unwrap_or("info"))?;
    let journal = if format == LogFormat::Auto && journal::is_standard_error() {
        Journal::open(config).ok()
    } else {
        None
    };
    let copy = journal.is_none().then(copy::CopyLayer::new);
    let layer = match (journal, format) {
        (Some(journal), _) => journal.boxed(),
        (_, LogFormat::Json) => fmt::layer().json().with_writer(std::io::stderr).boxed(),
        _ => {
            let colour = std::io::stderr().is_terminal() && std::env::var_os("NO_COLOR").is_none();
            fmt::layer()
                .with_ansi(colour)
                .with_target(false)
                .with_writer(std::io::stderr)
                .boxed()
        }
    };
    tracing_subscriber::registry()
        .with(layer)
        .with(copy)
        .with(RateLimitLayer)
        .with(filter)
        .try_init()?;
    Ok(())
}

/// Builds the filter for `level` and above.
fn filter(level: &str) -> Result<Targets, Diagnostic> {
    let max_level: Level = level.parse().map_err(|_| diagnostic!(E_RUN_LOG, level))?;
    // memberlist logs an error for each packet that it cannot parse, so a flood would fill the
    // journal. The prefix matches all of its crates; hepto-mesh counts and reports what matters.
    // boringtun logs expired sessions at `error`, but they are normal here.
    // kube warns about each interrupted watch; hepto-kube reports the failures that last. hyper
    // logs each use of a connection.
    let muted = ["memberlist", "boringtun", "kube", "hyper"].map(|name| (name, LevelFilter::OFF));
    Ok(Targets::new().with_default(max_level).with_targets(muted))
}

#[cfg(test)]
mod tests {
    use hepto_diagnostic::Code;

    use super::*;

    #[test]
    fn filter_accepts_only_plain_levels() {
        for level in ["error", "warn", "debug"] {
            let filter = filter(level).expect("a level");
            assert!(filter.would_enable("hepto_daemon::startup", &Level::ERROR));
            assert!(!filter.would_enable("memberlist_core::network", &Level::ERROR));
            assert!(!filter.would_enable("boringtun::noise", &Level::ERROR));
            assert!(!filter.would_enable("kube_client::client", &Level::ERROR));
            assert!(filter.would_enable("hepto_kube::reconciler", &Level::ERROR));
        }
        for invalid in ["warning", "hepto_node=debug"] {
            let error = filter(invalid).expect_err("invalid level");
            assert_eq!(error.code(), Code::E_RUN_LOG);
        }
    }
}

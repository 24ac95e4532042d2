//! The output of `hepto-node notify`.

use std::time::Duration;

use hepto_base::{Seconds, Timestamp, plain_text, table};
use hepto_diagnostic::{Diagnostic, duration};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::core::Notifier;
use crate::endpoint::Endpoint;
use crate::settings::{HEARTBEAT, Target};

/// The output of `hepto-node notify list --json`. It contains no secret.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct NotifyReport {
    /// The targets, including the heartbeat.
    pub targets: Vec<ListedTarget>,
    /// The masters and the approved agents.
    pub senders: Vec<String>,
    /// The senders that are offline, or have not confirmed the current settings.
    pub unconfirmed: Vec<String>,
    /// An agent to approve, if no other sender would report this master's outage.
    pub suggested_sender: Option<String>,
    /// Whether the whole cluster is in one home.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub one_home: bool,
    /// What causes no message at present.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub mutes: Vec<ListedMute>,
    /// This node's problems with notifications, or the failures of a test.
    pub problems: Vec<Diagnostic>,
}

/// A target without its secret.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct ListedTarget {
    /// The name for `notify remove`.
    pub name: String,
    /// The server's name or address.
    pub host: String,
    /// `en` or `fr`.
    pub language: String,
    /// The number of undelivered alerts.
    pub queued: usize,
}

/// Something that causes no message for a while.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ListedMute {
    /// A node, an application, `NAMESPACE/NAME`, a site or a message code.
    pub subject: String,
    /// The seconds until the mute ends.
    pub remaining_s: Seconds,
}

impl NotifyReport {
    pub(crate) fn new(
        notifier: &Notifier,
        problems: Vec<Diagnostic>,
        now: Timestamp,
    ) -> NotifyReport {
        let list = |target: &Target| ListedTarget {
            name: target.name.clone(),
            host: Endpoint::parse(&target.url).map_or(String::new(), |endpoint| endpoint.host),
            language: if target.french { "fr" } else { "en" }.into(),
            queued: if target.name == HEARTBEAT {
                0
            } else {
                notifier.state.alerts.pending(&target.name).len()
            },
        };
        let senders = notifier.senders().into_iter();
        let mutes = notifier.state.mutes.active(now);
        NotifyReport {
            targets: notifier.state.settings.targets.iter().map(list).collect(),
            senders: notifier.senders(),
            unconfirmed: senders
                .filter(|name| notifier.is_configured() && !notifier.is_synced(name))
                .collect(),
            suggested_sender: notifier.suggested_sender(),
            one_home: notifier.inputs.is_one_home(),
            mutes: mutes
                .map(|(subject, remaining)| ListedMute {
                    subject: plain_text(subject),
                    remaining_s: remaining.into(),
                })
                .collect(),
            problems,
        }
    }

    /// Formats the report for a terminal.
    pub fn text(&self) -> String {
        let row = |target: &ListedTarget| {
            [
                &target.name,
                &target.host,
                &target.language,
                &target.queued.to_string(),
            ]
            .map(String::clone)
        };
        let mut text = table(
            &["TARGET", "HOST", "LANGUAGE", "QUEUED"],
            self.targets.iter().map(row),
        );
        if self.targets.is_empty() {
            text = "No targets. To add one: hepto-node notify add URL\n".into();
        }
        text += &format!("\nSenders: {}\n", self.senders.join(", "));
        if !self.unconfirmed.is_empty() {
            text += &format!(
                "Offline or not up to date: {}\n",
                self.unconfirmed.join(", ")
            );
        }
        for mute in &self.mutes {
            let remaining = Duration::from_secs(mute.remaining_s.0.next_multiple_of(60));
            text += &format!(
                "Muted for {}: {}\n",
                duration::short(remaining),
                mute.subject
            );
        }
        text.extend(self.problems.iter().map(|problem| format!("{problem}\n")));
        text
    }
}

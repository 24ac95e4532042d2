//! The text of a notification, and the command that it recommends.

use hepto_diagnostic::Code;
use serde::Deserialize;

/// The body that a node posts to a webhook.
#[derive(Debug, Deserialize)]
pub struct Notification {
    /// Plain text, with commands between backticks.
    pub message: String,
}

impl Notification {
    /// Returns whether it reports the outage of `node`.
    pub fn reports_outage(&self, node: &str) -> bool {
        let mut paragraphs = self.message.split("\n\n");
        paragraphs.any(|paragraph| {
            paragraph.contains(Code::W_NOTIFY_OFFLINE.as_str())
                && paragraph.split(' ').next() == Some(node)
        })
    }

    /// Returns the arguments of the first failover command that it recommends.
    pub fn command(&self) -> Option<Vec<&str>> {
        let spans = self.message.split('`').skip(1).step_by(2);
        let mut commands = spans.filter_map(|span| span.strip_prefix("hepto-node "));
        let command = commands.find(|command| command.starts_with("volume failover "))?;
        Some(command.split_whitespace().collect())
    }
}

#[cfg(test)]
mod tests {
    use hepto_diagnostic::{Diagnostic, Text, diagnostic};

    use super::*;

    fn notification(problem: &Diagnostic) -> Notification {
        let message = format!(
            "{}\n{} [{}]",
            problem.message(),
            problem.fix_or_default(),
            problem.code()
        );
        Notification { message }
    }

    #[test]
    fn command_is_taken_from_the_catalogs_text() {
        let offline = notification(&diagnostic!(
            W_NOTIFY_OFFLINE::applications,
            node = "dori",
            impact = Text::verbatim(""),
            commands = "`hepto-node volume failover a`, `hepto-node volume failover b`"
        ));
        assert!(offline.reports_outage("dori"));
        assert!(!offline.reports_outage("ori"));
        assert_eq!(offline.command().unwrap(), ["volume", "failover", "a"]);
    }

    #[test]
    fn outage_without_a_backup_has_no_command() {
        let impact = Text::verbatim("");
        let offline = diagnostic!(W_NOTIFY_OFFLINE::node, node = "happy", impact);
        assert_eq!(notification(&offline).command(), None);
    }
}

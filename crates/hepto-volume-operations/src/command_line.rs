//! The `volume restore` commands that messages offer.

use std::path::Path;

use hepto_base::shell;
use hepto_volume::history::rfc3339;
use hepto_volume::model::Snapshot;

/// A restore as a person has entered it, without the selection of a backup.
#[derive(Debug, Clone, Default)]
pub struct CommandLine {
    /// The namespace and any `--selector`, quoted. `None` if it names a volume.
    pub namespace: Option<String>,
    /// The other options, quoted, each after a space.
    pub options: String,
}

impl CommandLine {
    /// Returns the same command for one volume.
    #[must_use]
    pub fn for_volume(&self) -> CommandLine {
        CommandLine {
            namespace: None,
            options: self.options.clone(),
        }
    }

    /// Returns the command with a selection, which starts with a space unless it is empty.
    pub fn format(&self, volume: &str, selection: &str) -> String {
        let volume = shell::quote(Path::new(volume));
        let subject = self.namespace.as_ref().unwrap_or(&volume);
        format!(
            "hepto-node volume restore {subject}{selection}{}",
            self.options
        )
    }

    /// Returns two further lines: a backup, and the command that restores it.
    pub(crate) fn candidate(&self, title: &str, volume: &str, snapshot: &Snapshot) -> String {
        format!(
            "\n  {title}: {volume} at {}, {:.1} MiB, {} files\n    {}",
            rfc3339(snapshot.time),
            snapshot.size as f64 / f64::from(1 << 20),
            snapshot.files,
            self.format(volume, &format!(" --snapshot {:.12}", snapshot.id)),
        )
    }
}

//! What the dialog proposes so that a new cluster's data is protected: backup space and snapshots.

use std::path::{Path, PathBuf};

use hepto_age::Identity;
use hepto_config::secret_file::{SystemRandom, quote};
use hepto_diagnostic::{Diagnostic, diagnostic};
use hepto_master_snapshot::{operator_key_path, restore};
use hepto_membership::operator;

use crate::files::Files;
use crate::options::Options;
use crate::plan::Plan;

/// The settings that follow the proposal, because the owner has not chosen them.
#[derive(Default)]
pub struct Proposal {
    has_backup_space: bool,
    has_snapshots: bool,
    /// A new operator key. It is written only once the owner has accepted the plan.
    key: Option<Identity>,
}

impl Proposal {
    /// Proposes backup space, and on a master snapshots too.
    pub fn new(is_master: bool) -> Proposal {
        Proposal {
            has_backup_space: true,
            has_snapshots: is_master,
            key: None,
        }
    }

    /// Completes a plan to which `options` have just been applied.
    ///
    /// # Errors
    /// `E-KEY-…` if an earlier run has left an operator key that is unusable.
    pub fn apply(
        &mut self,
        plan: &mut Plan,
        options: &Options,
        files: &Files,
    ) -> Result<(), Diagnostic> {
        self.has_backup_space &= options.backup_space.is_none();
        if self.has_backup_space {
            plan.backup_space = backup_space(free_bytes(&plan.storage));
        }
        self.has_snapshots = options.snapshots.unwrap_or(self.has_snapshots);
        if options.snapshots == Some(false) {
            plan.snapshot_recipient = None;
        }
        if self.has_snapshots && plan.snapshot_recipient.is_none() {
            let path = key_path(files);
            plan.snapshot_recipient = if path.exists() {
                restore::operator_keys(&path)?.first().map(recipient)
            } else {
                Some(recipient(
                    self.key.insert(Identity::generate(&mut SystemRandom)),
                ))
            };
        }
        Ok(())
    }

    fn new_key(&self, plan: &Plan) -> Option<&Identity> {
        self.key
            .as_ref()
            .filter(|key| plan.snapshot_recipient == Some(recipient(key)))
    }

    /// Explains what accepting the plan would do.
    pub fn explanation(&self, plan: &Plan, files: &Files) -> String {
        let mut text = String::new();
        if self.has_backup_space {
            text += &format!(
                "Nodes store the encrypted backups of volumes, and the master's snapshots. How much disk space do you\n\
                 offer for volumes? Type a size, such as 200G, or 0; by default, {}.\n\n",
                plan.backup_space
                    .as_deref()
                    .unwrap_or("none, since the disk is nearly full")
            );
        }
        if self.new_key(plan).is_some() {
            text += &format!(
                "Snapshots bring the cluster back if this machine is lost. They are encrypted to a new operator key,\n\
                 {}, which you then move off this machine. To use your own, change line 10.\n\n",
                key_path(files).display()
            );
        }
        text
    }

    /// Writes the new operator key, if the plan uses it. Call it before the config is written.
    ///
    /// # Errors
    /// Those of [`Files::write_key`].
    pub fn accept(&self, plan: &Plan, files: &Files) -> Result<(), Diagnostic> {
        match self.new_key(plan) {
            Some(key) => files.write_key(&key_path(files), &operator::key::file_text(key)),
            None => Ok(()),
        }
    }
}

fn recipient(key: &Identity) -> String {
    key.recipient().to_string()
}

fn key_path(files: &Files) -> PathBuf {
    operator_key_path(&files.config, &files.cluster)
}

/// The default storage may not exist yet.
fn free_bytes(storage: &Path) -> u64 {
    let disk = storage
        .ancestors()
        .find_map(|path| rustix::fs::statvfs(path).ok());
    disk.map_or(0, |disk| disk.f_bavail.saturating_mul(disk.f_frsize))
}

/// A quarter leaves room for images, volumes and a restore. It is rounded down to one digit.
fn backup_space(free_bytes: u64) -> Option<String> {
    let gigabytes = (free_bytes / 4) >> 30;
    let unit = 10u64.pow(gigabytes.checked_ilog10()?);
    Some(format!("{}G", gigabytes / unit * unit))
}

/// Says where to keep the operator key, while it is on this machine.
pub fn key_instructions(files: &Files) -> Option<String> {
    let path = key_path(files);
    if !path.exists() {
        return None;
    }
    let path = quote(&path);
    Some(format!(
        "\nKEEP THE OPERATOR KEY OFF THIS MACHINE. If the machine is lost, only that key decrypts the snapshots and backups.\n  \
         1. Show it: sudo cat {path}\n  \
         2. Save it as operator.key (mode 0600) on your own computer, and in a password manager or another home.\n  \
         3. Delete it here: sudo rm {path}\n"
    ))
}

/// Returns what the plan of a node with k3s leaves unprotected.
pub fn warnings(plan: &Plan, files: &Files, is_master: bool) -> Vec<Diagnostic> {
    let path = files.config.display();
    let mut warnings = Vec::new();
    if matches!(plan.backup_space.as_deref(), None | Some("0")) {
        warnings.push(diagnostic!(W_SETUP_UNPROTECTED::space, path));
    }
    if is_master && plan.snapshot_recipient.is_none() {
        warnings.push(diagnostic!(W_SETUP_UNPROTECTED::snapshots, path));
    }
    warnings
}

#[cfg(test)]
mod tests {
    use super::*;

    fn files(folder: &Path) -> Files {
        let cluster = "acides".parse().expect("a name");
        Files::new(
            &folder.join("etc"),
            cluster,
            "mars".parse().expect("a name"),
            true,
        )
    }

    #[test]
    fn offer_is_a_round_quarter_of_the_free_space() {
        for (gigabytes, offer) in [(3, None), (30, Some("7G")), (950, Some("200G"))] {
            assert_eq!(backup_space(gigabytes << 30).as_deref(), offer);
        }
    }

    #[test]
    fn key_is_written_on_acceptance_and_reused_by_the_next_run() {
        let folder = tempfile::tempdir().unwrap();
        let files = files(folder.path());
        let recipients = [false, true].map(|is_second_run| {
            let mut plan = Plan::new(true, 1);
            let mut proposal = Proposal::new(true);
            proposal
                .apply(&mut plan, &Options::default(), &files)
                .unwrap();
            assert_eq!(key_instructions(&files).is_some(), is_second_run);
            proposal.accept(&plan, &files).unwrap();
            plan.snapshot_recipient.unwrap()
        });
        assert_eq!(recipients[0], recipients[1]);
    }

    #[test]
    fn declined_proposal_stays_declined_and_writes_no_key() {
        let folder = tempfile::tempdir().unwrap();
        let files = files(folder.path());
        let mut plan = Plan::new(true, 1);
        let mut proposal = Proposal::new(true);
        proposal
            .apply(&mut plan, &Options::default(), &files)
            .unwrap();
        plan.backup_space = Some("0".into());
        let declined = Options {
            snapshots: Some(false),
            backup_space: Some("0".into()),
            ..Options::default()
        };
        for options in [declined, Options::default()] {
            proposal.apply(&mut plan, &options, &files).unwrap();
        }
        proposal.accept(&plan, &files).unwrap();
        assert_eq!(key_instructions(&files), None);
        assert_eq!(warnings(&plan, &files, true).len(), 2);
    }
}

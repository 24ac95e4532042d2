//! Where a running sandbox keeps its volumes and pods.

use std::fmt::Display;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use hepto_sandbox::NodeCgroups;
use hepto_sandbox::disk::{BULK_VOLUMES, VOLUMES, path_via_init};
use serde::{Deserialize, Serialize};

/// A running sandbox, as seen from the host. Volumes in an image are only visible in it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sandbox {
    /// `/proc/PID` of its init.
    pub init: PathBuf,
    /// The cgroups of the node and its pods.
    pub cgroups: NodeCgroups,
}

impl Sandbox {
    /// Returns the node's sandbox if it is running. `known` is the previous result.
    pub fn find(run_directory: &Path, known: Option<Sandbox>) -> Option<Sandbox> {
        let root = path_via_init(run_directory, Path::new("/"))?;
        let init = root.parent()?.to_owned();
        if known.as_ref().is_some_and(|known| known.init == init) {
            return known;
        }
        // init listens before it mounts, and responds only afterwards.
        hepto_sandbox::programs(run_directory).ok()?;
        Some(Sandbox {
            init,
            cgroups: NodeCgroups::of(run_directory),
        })
    }

    /// Translates a path in the sandbox. The result must not be canonicalized.
    pub fn host_path(&self, inside: &Path) -> PathBuf {
        let relative = inside.strip_prefix("/").unwrap_or(inside);
        self.init.join("root").join(relative)
    }

    /// Formats an error with paths that outlast this init: those in the node's storage, or for
    /// an image or the bulk disk those in the sandbox.
    pub fn describe(&self, node_directory: &Path, error: impl Display) -> String {
        let root = format!("{}/root/", self.init.display());
        // By the time a person reads the path, the directory is no longer hidden.
        let mut message = error.to_string().replacen(".fenced/", "/", 1);
        let inode = |path: &Path| path.metadata().ok().map(|file| (file.dev(), file.ino()));
        // The bulk disk is mounted below the other volumes, but only in the sandbox.
        for directory in [BULK_VOLUMES, VOLUMES].map(Path::new) {
            let via_init = self.host_path(directory);
            let stored = hepto_sandbox::host_path(node_directory, directory);
            let stored = stored.filter(|stored| inode(stored) == inode(&via_init));
            let paths = [via_init, stored.unwrap_or_else(|| directory.into())];
            let [from, to] = paths.map(|path| path.join("").display().to_string());
            message = message.replace(&from, &to);
        }
        message.replace(&root, "/")
    }

    /// Whether its init is still running.
    pub fn is_running(&self) -> bool {
        self.init.join("root").exists()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_names_the_file_in_the_storage_unless_the_volumes_have_their_own_disk() {
        let node = tempfile::tempdir().unwrap();
        let init = node.path().join("init");
        let cgroups = NodeCgroups::default();
        let sandbox = Sandbox { init, cgroups };
        let volumes = sandbox.host_path(Path::new(VOLUMES));
        std::fs::create_dir_all(&volumes).unwrap();
        let describe = || sandbox.describe(node.path(), volumes.join("a.fenced/b").display());
        assert_eq!(describe(), format!("{VOLUMES}/a/b"));
        let stored = hepto_sandbox::host_path(node.path(), Path::new(VOLUMES)).unwrap();
        std::fs::create_dir_all(stored.parent().unwrap()).unwrap();
        std::os::unix::fs::symlink(&volumes, &stored).unwrap();
        assert_eq!(Path::new(&describe()), stored.join("a/b"));
    }
}

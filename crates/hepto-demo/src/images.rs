//! The archives of container images that `--images` names.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use anyhow::Context as _;
use hepto_diagnostic::{Diagnostic, Text, diagnostic};
use hepto_k3s::paths::{DATA_DIR, host_path};
use hepto_k3s_settings::source::ARCHIVE_EXTENSIONS;

/// Returns the absolute path of an archive, or those of the archives in a directory.
///
/// # Errors
/// Fails unless there is at least one, and k3s can import each.
pub fn find(path: &Path) -> Result<Vec<PathBuf>, Diagnostic> {
    if !path.is_dir() {
        return Ok(vec![find_archive(path)?]);
    }
    let list = || -> io::Result<Vec<PathBuf>> {
        let entries = fs::read_dir(path)?;
        entries.map(|entry| Ok(entry?.path())).collect()
    };
    let mut files = list().map_err(|error| unreadable(path, error))?;
    files.retain(|file| has_archive_extension(file));
    files.sort();
    if files.is_empty() {
        let extensions = ARCHIVE_EXTENSIONS.join(", ");
        let reason = format!("it has no file that ends in {extensions}");
        return Err(unreadable(path, reason));
    }
    files.iter().map(|file| find_archive(file)).collect()
}

fn find_archive(path: &Path) -> Result<PathBuf, Diagnostic> {
    if !has_archive_extension(path) {
        let extensions = ARCHIVE_EXTENSIONS.join(", ");
        return Err(diagnostic!(
            E_K3S_IMAGES::extension,
            path = path.display(),
            extensions
        ));
    }
    // A symbolic link is not resolved, because its target may have another extension.
    match File::open(path).and_then(|_| std::path::absolute(path)) {
        Ok(found) if found.is_file() => Ok(found),
        Ok(_) => Err(unreadable(path, "it is not a regular file")),
        Err(error) => Err(unreadable(path, error)),
    }
}

fn has_archive_extension(path: &Path) -> bool {
    let name = path.to_string_lossy();
    ARCHIVE_EXTENSIONS.iter().any(|end| name.ends_with(end))
}

fn unreadable(path: &Path, reason: impl std::fmt::Display) -> Diagnostic {
    let reason = Text::verbatim(reason);
    diagnostic!(E_K3S_IMAGES::configured_file, path = path.display(), reason)
}

/// Copies an archive to the directory from which a node's k3s imports images, also while it runs.
pub fn install(archive: &Path, node_directory: &Path) -> anyhow::Result<()> {
    let agent = host_path(node_directory, DATA_DIR).join("agent");
    let images = agent.join("images");
    let name = archive.file_name().context("an archive has no name")?;
    // k3s must not see an incomplete file.
    let partial = agent.join(name);
    fs::create_dir_all(&images)
        .and_then(|()| fs::copy(archive, &partial))
        .and_then(|_| fs::rename(&partial, images.join(name)))
        .with_context(|| format!("cannot copy {} to {}", archive.display(), images.display()))
}

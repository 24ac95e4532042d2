//! The container image archive that k3s imports before its first pod starts, so that nothing is
//! pulled. It is placed in `agent/images`, as in k3s's air-gap installation.

use std::fs::{self, File};
use std::io;
use std::path::Path;

use hepto_base::atomic_file;
use hepto_k3s_settings::source::ARCHIVE_EXTENSIONS;

use super::{Cancel, Digest, Error, Images, store};
use crate::paths::{DATA_DIR, host_path};

/// File name of our archive in k3s's image directory, without the extension.
const ARCHIVE_STEM: &str = "hepto-airgap-images";

/// Computes the digest of a local archive.
pub(super) fn local(path: &Path) -> Result<Images, Error> {
    let digest = File::open(path).and_then(Digest::of);
    Ok(Images {
        path: path.to_owned(),
        digest: digest.map_err(|error| Error::disk("read", path, error))?,
    })
}

fn extension(path: &Path) -> Option<&'static str> {
    let name = path.file_name()?.to_str()?;
    ARCHIVE_EXTENSIONS
        .into_iter()
        .filter(|extension| name.ends_with(extension))
        .max_by_key(|extension| extension.len())
}

/// Copies the archive into the node's k3s directory and removes our previous one. It is not linked,
/// so that root inside the node cannot change the original. File systems with reflinks share the
/// blocks.
pub(super) fn install(
    node_directory: &Path,
    images: Option<&Images>,
    cancel: &Cancel,
) -> Result<(), Error> {
    let agent = host_path(node_directory, &format!("{}/agent", DATA_DIR));
    let dir = agent.join("images");
    let wanted = images.map(|images| {
        let extension = extension(&images.path).unwrap_or(".tar");
        (images, dir.join(format!("{ARCHIVE_STEM}{extension}")))
    });
    for previous in
        ARCHIVE_EXTENSIONS.map(|extension| dir.join(format!("{ARCHIVE_STEM}{extension}")))
    {
        if wanted.as_ref().is_none_or(|(_, path)| *path != previous)
            && let Err(error) = atomic_file::remove(&previous)
            && error.kind() != io::ErrorKind::NotADirectory
        {
            return Err(Error::disk("remove", &previous, error));
        }
    }
    let Some((images, path)) = wanted else {
        return Ok(());
    };
    if File::open(&path)
        .and_then(Digest::of)
        .is_ok_and(|found| found == images.digest)
    {
        return Ok(());
    }
    // Keep the temporary file outside the directory: k3s imports every file in it.
    let partial = agent.join(format!(".{ARCHIVE_STEM}.new"));
    fs::create_dir_all(&dir).map_err(|error| Error::disk("make", &dir, error))?;
    let source = File::open(&images.path);
    let source = source.map_err(|error| Error::disk("read", &images.path, error))?;
    store::copy(&source, &partial, cancel)?;
    atomic_file::commit(&partial, &path).map_err(|error| Error::disk("write", &path, error))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn archive_is_installed_replaced_and_removed() {
        let node = tempfile::tempdir().unwrap();
        let dir = host_path(node.path(), &format!("{}/agent/images", DATA_DIR));
        let installed = || -> Vec<(String, String)> {
            let entries = fs::read_dir(&dir).into_iter().flatten().flatten();
            let read = |path| fs::read_to_string(path).unwrap();
            entries
                .map(|entry| (entry.file_name().into_string().unwrap(), read(entry.path())))
                .collect()
        };
        let cancel = Cancel::default();
        install(node.path(), None, &cancel).unwrap();
        for (name, content) in [
            ("a.tar.zst", "one"),
            ("b.tar.zst", "two"),
            ("c.tar", "three"),
        ] {
            let path = node.path().join(name);
            fs::write(&path, content).unwrap();
            let images = local(&path).unwrap();
            install(node.path(), Some(&images), &cancel).unwrap();
            let expected = name.replacen(['a', 'b', 'c'], ARCHIVE_STEM, 1);
            assert_eq!(installed(), [(expected, content.to_owned())]);
        }
        // Files from the owner or from k3s are kept.
        fs::write(dir.join("other.tar"), "x").unwrap();
        install(node.path(), None, &cancel).unwrap();
        assert_eq!(installed(), [("other.tar".to_owned(), "x".to_owned())]);
    }
}

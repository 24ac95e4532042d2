//! Secret files: mode 0600, owned by the effective user, read once and never overwritten.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Read, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

use hepto_base::atomic_file;
pub use hepto_base::shell::quote;
use hepto_diagnostic::{Diagnostic, diagnostic, impl_error};
use rand_core::{TryCryptoRng, TryRng};
use rustix::fs::OFlags;
use zeroize::Zeroizing;

use crate::text_file;

/// The required mode of a secret file.
const MODE: u32 = 0o600;

/// The maximum size of a key file, in bytes. An age file with several keys can have kilobytes of
/// comments.
const MAX_FILE_BYTES: usize = 1 << 16;

/// An error reading or writing a secret.
#[derive(Debug)]
pub enum Error {
    /// The file does not exist.
    Absent(PathBuf),
    /// An I/O error while reading.
    Read {
        /// Path of the key file.
        path: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
    /// The path is a directory, device or FIFO.
    Kind(PathBuf),
    /// The file's mode is not 0600.
    Mode {
        /// Path of the key file.
        path: PathBuf,
        /// Its permission bits.
        mode: u32,
    },
    /// The file belongs to another user, who can read and modify it.
    Owner {
        /// Path of the key file.
        path: PathBuf,
        /// The owner's UID.
        owner: u32,
        /// The effective UID of this process.
        user: u32,
    },
    /// The content is too long or is not text.
    Content(PathBuf),
    /// The file is empty.
    Empty(PathBuf),
    /// The path already exists.
    Exists(PathBuf),
    /// An I/O error while writing.
    Write {
        /// Path of the key file.
        path: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
}

impl Error {
    /// Returns the code, the message and the fix.
    pub fn diagnostic(&self) -> Diagnostic {
        let is_denied = |error: &io::Error| error.kind() == io::ErrorKind::PermissionDenied;
        match self {
            Error::Absent(path) => diagnostic!(E_KEY_ABSENT, path = path.display()),
            Error::Read { path, source } if is_denied(source) => diagnostic!(
                E_KEY_READ::permission_denied,
                path = path.display(),
                error = source
            ),
            Error::Read { path, source } => {
                diagnostic!(E_KEY_READ::io, path = path.display(), error = source)
            }
            Error::Kind(path) => diagnostic!(E_KEY_KIND, path = path.display()),
            Error::Mode { path, mode } => diagnostic!(
                E_KEY_MODE,
                path = path.display(),
                mode = format!("{mode:04o}"),
                file = quote(path)
            ),
            Error::Owner { path, owner, user } => diagnostic!(
                E_KEY_OWNER,
                path = path.display(),
                owner,
                user,
                file = quote(path)
            ),
            Error::Content(path) => diagnostic!(E_KEY_CONTENT::malformed, path = path.display()),
            Error::Empty(path) => diagnostic!(E_KEY_CONTENT::empty, path = path.display()),
            Error::Exists(path) => {
                diagnostic!(E_KEY_EXISTS, path = path.display(), file = quote(path))
            }
            Error::Write { path, source } if is_denied(source) => diagnostic!(
                E_KEY_WRITE::permission_denied,
                path = path.display(),
                error = source
            ),
            Error::Write { path, source } => {
                diagnostic!(E_KEY_WRITE::io, path = path.display(), error = source)
            }
        }
    }
}

impl_error!(Error);

/// Reads a secret, with surrounding whitespace trimmed.
///
/// The file must have mode 0600 and belong to the effective user. The checks use the opened file,
/// so it cannot be swapped before the read.
pub fn read(path: &Path) -> Result<Zeroizing<String>, Error> {
    match read_lenient(path)? {
        (secret, None) => Ok(secret),
        (_, Some(exposed)) => Err(exposed),
    }
}

/// Like [`read`], but returns a wrong mode or owner along with the secret, because it should not
/// stop a running node.
pub fn read_lenient(path: &Path) -> Result<(Zeroizing<String>, Option<Error>), Error> {
    let map_error = |source: io::Error| match source.kind() {
        io::ErrorKind::NotFound => Error::Absent(path.to_owned()),
        _ => Error::Read {
            path: path.to_owned(),
            source,
        },
    };
    // Opening a FIFO without a writer would block, and a terminal would become the controlling one.
    let flags = OFlags::NONBLOCK | OFlags::NOCTTY;
    let file = OpenOptions::new()
        .read(true)
        .custom_flags(flags.bits().cast_signed())
        .open(path)
        .map_err(map_error)?;
    let metadata = file.metadata().map_err(map_error)?;
    if !metadata.is_file() {
        return Err(Error::Kind(path.to_owned()));
    }
    let user = rustix::process::geteuid().as_raw();
    let owner = metadata.uid();
    let mode = metadata.mode() & 0o7777;
    let path_of = || path.to_owned();
    let exposed = match (owner == user, mode == MODE) {
        (true, true) => None,
        (true, false) => Some(Error::Mode {
            path: path_of(),
            mode,
        }),
        (false, _) => Some(Error::Owner {
            path: path_of(),
            owner,
            user,
        }),
    };
    // Preallocate: reallocation would leave copies of the key in freed memory.
    let mut bytes = Zeroizing::new(Vec::with_capacity(MAX_FILE_BYTES + 1));
    file.take(MAX_FILE_BYTES as u64 + 1)
        .read_to_end(&mut bytes)
        .map_err(map_error)?;
    if bytes.len() > MAX_FILE_BYTES {
        return Err(Error::Content(path.to_owned()));
    }
    let text = text_file::decode(&bytes).map_err(|_| Error::Content(path.to_owned()))?;
    match text.trim() {
        "" => Err(Error::Empty(path_of())),
        key => Ok((Zeroizing::new(key.to_owned()), exposed)),
    }
}

/// Atomically replaces the file's content with the secret and a newline, with mode 0600. Does
/// nothing if the content is unchanged.
pub fn replace(path: &Path, secret: &str) -> io::Result<()> {
    // Write to the target of a symlink, which may point into an external secret store.
    let path = match fs::canonicalize(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => path.to_owned(),
        path => path?,
    };
    let line = Zeroizing::new(format!("{secret}\n"));
    if fs::read_to_string(&path)
        .map(Zeroizing::new)
        .is_ok_and(|current| current == line)
    {
        return Ok(());
    }
    atomic_file::write(&path, MODE, line.as_bytes())
}

/// Writes a secret and a newline to a new file with mode 0600, and syncs it to disk.
///
/// Fails if the path exists, even as a symlink. Removes a partially written file.
pub fn write_new(path: &Path, secret: &str) -> Result<(), Error> {
    let map_error = |source: io::Error| match source.kind() {
        io::ErrorKind::AlreadyExists => Error::Exists(path.to_owned()),
        _ => Error::Write {
            path: path.to_owned(),
            source,
        },
    };
    let file = OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(MODE)
        .open(path)
        .map_err(map_error)?;
    write_and_sync(file, path, secret).map_err(|source| {
        // Best effort: the first error is the one to report.
        let _ = fs::remove_file(path);
        Error::Write {
            path: path.to_owned(),
            source,
        }
    })
}

fn write_and_sync(mut file: File, path: &Path, secret: &str) -> io::Result<()> {
    // The umask may have cleared bits of the mode passed to open().
    file.set_permissions(fs::Permissions::from_mode(MODE))?;
    let line = Zeroizing::new(format!("{secret}\n"));
    file.write_all(line.as_bytes())?;
    file.sync_all()?;
    File::open(atomic_file::folder(path))?.sync_all()
}

/// The kernel's random number generator (getrandom(2)), for keys and identities.
#[derive(Debug, Clone, Copy, Default)]
pub struct SystemRandom;

impl TryRng for SystemRandom {
    type Error = std::convert::Infallible;

    fn try_next_u32(&mut self) -> Result<u32, Self::Error> {
        rand_core::utils::next_word_via_fill(self)
    }

    fn try_next_u64(&mut self) -> Result<u64, Self::Error> {
        rand_core::utils::next_word_via_fill(self)
    }

    fn try_fill_bytes(&mut self, bytes: &mut [u8]) -> Result<(), Self::Error> {
        let mut filled = 0;
        while filled < bytes.len() {
            match rustix::rand::getrandom(
                &mut bytes[filled..],
                rustix::rand::GetRandomFlags::empty(),
            ) {
                Ok(count) => filled += count,
                Err(rustix::io::Errno::INTR) => {}
                // Available since Linux 3.17, and cannot otherwise fail with a valid buffer.
                Err(error) => panic!("cannot get random bytes from the kernel: {error}"),
            }
        }
        Ok(())
    }
}

impl TryCryptoRng for SystemRandom {}

#[cfg(test)]
mod tests {
    use super::*;
    use hepto_diagnostic::Code;
    use hepto_mesh::key_derivation::{ClusterKey, OverlayKey};

    #[test]
    fn secret_round_trips_and_is_never_overwritten() {
        let folder = tempfile::tempdir().expect("directory exists");
        let path = folder.path().join("key");
        write_new(&path, "first").expect("written");
        assert_eq!(read(&path).expect("read").as_str(), "first");
        assert_eq!(
            write_new(&path, "second")
                .expect_err("must be rejected")
                .code(),
            Code::E_KEY_EXISTS
        );
        assert_eq!(read(&path).expect("read").as_str(), "first");
    }

    #[test]
    fn file_zeroed_by_power_loss_is_empty() {
        let folder = tempfile::tempdir().expect("directory exists");
        let path = folder.path().join("key");
        write_new(&path, "key").expect("written");
        for content in [&b""[..], &[0; 33]] {
            fs::write(&path, content).expect("file operation succeeds");
            let error = read(&path).expect_err("must be rejected");
            assert!(matches!(error, Error::Empty(_)), "{error}");
        }
    }

    #[test]
    fn write_does_not_follow_symlinks() {
        let folder = tempfile::tempdir().expect("directory exists");
        let target = folder.path().join("target");
        let link = folder.path().join("link");
        std::os::unix::fs::symlink(&target, &link).expect("a link");
        assert_eq!(
            write_new(&link, "key")
                .expect_err("must be rejected")
                .code(),
            Code::E_KEY_EXISTS
        );
        assert!(!target.exists());
    }

    #[test]
    fn as_root_mode_is_0600_regardless_of_umask() {
        // Use a thread with its own umask, so that other tests are unaffected.
        let mode = std::thread::spawn(|| {
            nix::sched::unshare(nix::sched::CloneFlags::CLONE_FS).expect("unshare succeeds");
            rustix::process::umask(rustix::fs::Mode::from_raw_mode(0o777));
            let folder = tempfile::tempdir().unwrap();
            let path = folder.path().join("key");
            write_new(&path, "key").unwrap();
            fs::metadata(&path).unwrap().mode() & 0o7777
        });
        assert_eq!(mode.join().expect("no panic"), 0o600);
    }

    #[test]
    fn error_names_missing_directory() {
        let error =
            write_new(Path::new("/nonexistent/folder/key"), "key").expect_err("must be rejected");
        assert_eq!(error.code(), Code::E_KEY_WRITE);
        assert!(
            error.to_string().contains("/nonexistent/folder/key"),
            "{error}"
        );
    }

    #[test]
    fn system_random_generates_valid_distinct_keys() {
        let overlay = OverlayKey::generate(&mut SystemRandom);
        let cluster = ClusterKey::generate(&mut SystemRandom);
        assert_ne!(overlay, cluster);
        overlay.parse::<OverlayKey>().expect("an overlay key");
        cluster.parse::<ClusterKey>().expect("a cluster key");
    }

    #[test]
    fn paths_are_quoted_for_a_shell() {
        assert_eq!(quote(Path::new("/etc/hepto/a.key")), "/etc/hepto/a.key");
        assert_eq!(quote(Path::new("/a b/it's")), r"'/a b/it'\''s'");
    }
}

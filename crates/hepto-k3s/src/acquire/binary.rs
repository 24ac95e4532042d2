//! Validation of the host file that `k3s.binary` names.

use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use hepto_diagnostic::{Text, text};

use super::Error;

/// Checks that `path` is a non-empty executable file.
///
/// # Errors
/// `E-K3S-BINARY` with the reason if it is not.
pub fn check(path: &Path) -> Result<(), Error> {
    let reason = match std::fs::metadata(path) {
        Err(error) => Text::verbatim(error),
        Ok(metadata) if !metadata.is_file() => text!(k3s_binary_not_a_file),
        // Check only the mode bits. A copy is executed, so a `noexec` mount (often /run) is fine.
        Ok(metadata) if metadata.permissions().mode() & 0o111 == 0 => {
            text!(k3s_binary_not_executable)
        }
        Ok(metadata) if metadata.len() == 0 => text!(k3s_binary_empty),
        Ok(_) => return Ok(()),
    };
    Err(Error::binary(path, reason))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    fn assert_rejected(path: &Path, reason: Text) {
        let expected = Error::binary(path, reason).diagnostic();
        assert_eq!(check(path).unwrap_err().diagnostic(), expected);
    }

    #[test]
    fn invalid_binary_is_rejected_with_reason() {
        let dir = tempfile::tempdir().unwrap();
        let program = dir.path().join("k3s");
        let missing = check(&program).unwrap_err();
        assert!(missing.to_string().contains("No such file"));
        fs::write(&program, "").unwrap();
        assert_rejected(&program, text!(k3s_binary_not_executable));
        fs::set_permissions(&program, fs::Permissions::from_mode(0o755)).unwrap();
        assert_rejected(&program, text!(k3s_binary_empty));
        fs::write(&program, "k3s").unwrap();
        check(&program).unwrap();
        assert_rejected(dir.path(), text!(k3s_binary_not_a_file));
    }
}

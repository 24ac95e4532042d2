//! A program that is to be k3s: a file of the host, named in `k3s.binary`.

use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use super::Error;

/// Refuses what cannot be a k3s, with the reason.
///
/// # Errors
/// [`Error::Binary`].
pub fn check(path: &Path) -> Result<(), Error> {
    let why = match std::fs::metadata(path) {
        Err(error) => error.to_string(),
        Ok(found) if !found.is_file() => "it is not a file".into(),
        // By its mode alone: a copy is started, so that a disk mounted `noexec`, as /run often is, will do.
        Ok(found) if found.permissions().mode() & 0o111 == 0 => "it is not executable".into(),
        Ok(found) if found.len() == 0 => "it is empty".into(),
        Ok(_) => return Ok(()),
    };
    let path = path.to_owned();
    Err(Error::Binary { path, why })
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    fn why(path: &Path) -> String {
        match check(path) {
            Err(Error::Binary { why, .. }) => why,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn what_cannot_be_a_k3s_is_refused_with_the_reason() {
        let folder = tempfile::tempdir().unwrap();
        let program = folder.path().join("k3s");
        assert!(why(&program).contains("No such file"));
        fs::write(&program, "").unwrap();
        assert_eq!(why(&program), "it is not executable");
        fs::set_permissions(&program, fs::Permissions::from_mode(0o755)).unwrap();
        assert_eq!(why(&program), "it is empty");
        fs::write(&program, "k3s").unwrap();
        check(&program).unwrap();
        assert_eq!(why(folder.path()), "it is not a file");
    }
}

//! The operator key (`operator.key`), which also decrypts snapshots, and the signing identity
//! derived from it.

use std::io::Read;
use std::path::Path;

use hepto_diagnostic::{Diagnostic, diagnostic};
use hepto_master_snapshot::restore;
use hepto_mesh::identity::Identity;
use zeroize::Zeroizing;

/// Maximum number of bytes to read from stdin.
const MAX_KEY_FILE_BYTES: u64 = 1 << 16;

/// The domain separation string of the derivation.
const DERIVATION_CONTEXT: &[u8] = b"hepto v1 operator";

/// Derives the operator's signing identity.
pub fn identity(key: &hepto_age::Identity) -> Identity {
    Identity::from_secret(&key.derive(DERIVATION_CONTEXT))
}

/// Returns the contents of a key file.
pub fn file_text(key: &hepto_age::Identity) -> Zeroizing<String> {
    Zeroizing::new(format!(
        "# public key: {}\n{}",
        key.recipient(),
        *key.expose()
    ))
}

/// Returns the identities of all keys in a file. `-` reads stdin, so that the key does not have to
/// be stored on the node.
///
/// # Errors
/// `E-KEY-…` if other users can access the file, or if it contains no age key.
pub fn read(file: &Path) -> Result<Vec<Identity>, Diagnostic> {
    let keys = match file.to_str() {
        Some("-") => {
            let mut text = Zeroizing::new(String::with_capacity(MAX_KEY_FILE_BYTES as usize));
            let read = std::io::stdin()
                .lock()
                .take(MAX_KEY_FILE_BYTES)
                .read_to_string(&mut text);
            read.map_err(|error| diagnostic!(E_KEY_READ::stdin, error))?;
            restore::operator_keys_in(&text, file)?
        }
        _ => restore::operator_keys(file)?,
    };
    Ok(keys.iter().map(identity).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// If the derivation changed, existing clusters would no longer recognize their operator.
    #[test]
    fn derived_identity_is_stable() {
        let text = "AGE-SECRET-KEY-1GFPYYSJZGFPYYSJZGFPYYSJZGFPYYSJZGFPYYSJZGFPYYSJZGFPQ4EGAEX";
        let keys = hepto_age::Identity::in_file(text).expect("valid key");
        insta::assert_snapshot!(identity(&keys[0]).fingerprint());
    }
}

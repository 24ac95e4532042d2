//! Makes file names safe to print.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;

use hepto_restic::format::escape_name;

/// Escapes a name for a terminal, reversibly, with the sequences of Bash's `$'…'`.
pub fn printable(name: impl AsRef<OsStr>) -> String {
    let mut text = String::new();
    for character in escape_name(name.as_ref().as_bytes()).chars() {
        match u32::from(character) {
            // Line separators, and the controls of bidirectional text.
            code @ (0x61c | 0x200e | 0x200f | 0x2028..=0x202e | 0x2066..=0x2069) => {
                text += &format!("\\u{code:04x}")
            }
            _ => text.push(character),
        }
    }
    text
}

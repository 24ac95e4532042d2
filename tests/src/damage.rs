//! What a power failure or a failing disk does to a file.

use std::fs;
use std::path::Path;

/// A kind of damage.
#[derive(Debug, Clone, Copy)]
pub enum Damage {
    /// The file or directory is gone.
    Missing,
    /// Its length is 0.
    Empty,
    /// It has only zeros.
    Zeroed,
    /// Its middle half has only zeros.
    PartlyZeroed,
}

impl Damage {
    /// Every kind.
    pub const ALL: [Damage; 4] = [
        Damage::Missing,
        Damage::Empty,
        Damage::Zeroed,
        Damage::PartlyZeroed,
    ];

    /// Damages a file.
    ///
    /// # Panics
    /// If it does not exist.
    pub fn apply(self, path: &Path) {
        let result = match self {
            Damage::Missing if path.is_dir() => fs::remove_dir_all(path),
            Damage::Missing => fs::remove_file(path),
            _ => fs::read(path).and_then(|mut bytes| {
                let length = bytes.len();
                match self {
                    Damage::Zeroed => bytes.fill(0),
                    Damage::PartlyZeroed => bytes[length / 4..length * 3 / 4].fill(0),
                    _ => bytes.clear(),
                }
                fs::write(path, bytes)
            }),
        };
        result.unwrap_or_else(|error| panic!("{}: {error}", path.display()));
    }
}

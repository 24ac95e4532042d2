//! Converts errors to diagnostics.

use std::io;
use std::path::Path;

use hepto_diagnostic::{Diagnostic, diagnostic};
use hepto_restic::Error;

/// A name in an archive may contain escape sequences.
pub fn printable(path: &Path) -> String {
    hepto_base::plain_text(&format!("{:.300}", path.to_string_lossy()))
}

/// Returns a `map_err` argument.
pub fn unreadable(path: &Path) -> impl Fn(io::Error) -> Diagnostic {
    move |error| diagnostic!(E_IMPORT_SOURCE::read, path = printable(path), error)
}

pub fn changed(path: &Path) -> Diagnostic {
    diagnostic!(E_IMPORT_SOURCE::changed, path = printable(path))
}

pub fn engine_error(error: Error) -> Diagnostic {
    match error {
        Error::Storage { source, .. } => source
            .downcast()
            .unwrap_or_else(|error| diagnostic!(E_IMPORT_FAILED::upload, error)),
        Error::Io { path, source, .. } if source.kind() == io::ErrorKind::UnexpectedEof => {
            changed(&path)
        }
        Error::Io { path, source, .. } => unreadable(&path)(source),
        Error::TooLarge(path) => diagnostic!(E_IMPORT_SOURCE::limit, path = printable(&path)),
        error => diagnostic!(E_IMPORT_FAILED::upload, error),
    }
}

//! The rejections of earlier releases, which have a text and no reason.

use super::Reason;

const NOT_FOUND: &str = "the backup node has no such file";
const UNSUPPORTED: &str = "invalid message: unknown variant";

/// Returns the text by which they recognize a reason.
pub fn rejection_text(reason: Reason) -> Option<&'static str> {
    (reason == Reason::NotFound).then_some(NOT_FOUND)
}

/// Classifies a rejection that has only a text.
pub fn reason_of(text: &str) -> Reason {
    match text {
        NOT_FOUND => Reason::NotFound,
        _ if text.starts_with(UNSUPPORTED) => Reason::Unsupported,
        _ => Reason::Failed,
    }
}

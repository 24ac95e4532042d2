//! Diagnostics for sizes, rates and durations.

use hepto_base::units::ParseError;
use hepto_diagnostic::{Diagnostic, Text};

/// Replaces the fix of a setting's diagnostic if its value was rejected as ambiguous.
pub(super) fn explain(error: ParseError, malformed: Diagnostic) -> Diagnostic {
    if error.is_ambiguous() {
        return malformed.with_fix(Text::verbatim(error));
    }
    malformed
}

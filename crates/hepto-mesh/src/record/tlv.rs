//! Parses the type-length-value extensions at the end of records and statements.

use hepto_base::ByteReader;

/// Maximum size of a tail (the type-length-value extensions) in bytes.
pub const TAIL_MAX: usize = 64;

/// The value of a type in a tail.
pub(crate) fn tail_value(tail: &[u8], wanted: u8) -> Option<&[u8]> {
    let mut reader = ByteReader::new(tail);
    while let (Some(kind), Some(value)) = (reader.u8(), reader.prefixed(TAIL_MAX)) {
        if kind == wanted {
            return Some(value);
        }
    }
    None
}

/// Whether `tail` is a sequence of type, length, value with strictly ascending types.
pub(crate) fn is_tail(tail: &[u8]) -> bool {
    let mut reader = ByteReader::new(tail);
    let mut last = None;
    while let Some(kind) = reader.u8() {
        if last.is_some_and(|last| last >= kind) || reader.prefixed(TAIL_MAX).is_none() {
            return false;
        }
        last = Some(kind);
    }
    true
}

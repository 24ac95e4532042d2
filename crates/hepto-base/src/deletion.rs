//! The check before data is deleted or overwritten: a verified copy exists, or a person has requested
//! that deletion by name.

/// A copy that remains after the deletion.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DataCopy<V> {
    /// The state of the data that it holds, such as an epoch or a time. A greater one replaces a lesser.
    pub version: V,
    /// It leaves out nothing that would be deleted, such as excluded paths.
    pub is_complete: bool,
    /// Its holder has checked it, and reports no damage. A planned or assumed copy is not verified.
    pub is_verified: bool,
}

/// Data that is about to be deleted or overwritten.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Deletion<V> {
    /// The newest state that it may hold. Use `()` if only the copies of exactly this data are passed.
    pub version: V,
    /// A person has named this data in a command that deletes it.
    pub is_requested: bool,
}

impl<V: PartialOrd> Deletion<V> {
    /// Returns a deletion that is a side effect of something else.
    pub fn automatic(version: V) -> Self {
        Deletion {
            version,
            is_requested: false,
        }
    }

    /// Returns whether the data may be deleted. One copy must meet all conditions.
    #[must_use]
    pub fn is_allowed(&self, copies: impl IntoIterator<Item = DataCopy<V>>) -> bool {
        let replaces = |copy: DataCopy<V>| {
            copy.is_verified && copy.is_complete && copy.version >= self.version
        };
        self.is_requested || copies.into_iter().any(replaces)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deletion_needs_a_request_or_one_copy_that_meets_all_conditions() {
        let copy = |version, is_complete, is_verified| DataCopy {
            version,
            is_complete,
            is_verified,
        };
        let mut deletion = Deletion::automatic(2);
        let mut copies = vec![
            copy(1, true, true),
            copy(2, false, true),
            copy(3, true, false),
        ];
        assert!(!deletion.is_allowed([]));
        assert!(!deletion.is_allowed(copies.clone()));
        copies.push(copy(2, true, true));
        assert!(deletion.is_allowed(copies));
        deletion.is_requested = true;
        assert!(deletion.is_allowed([]));
    }
}

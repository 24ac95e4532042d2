//! The limit on the number of nodes.

/// Maximum number of names, including our own.
pub const MAX_NODES: usize = 256;

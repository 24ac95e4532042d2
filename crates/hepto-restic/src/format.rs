//! Decoders for restic's repository format.
//!
//! Everything in a repository may come from a compromised node that knows the password. These decoders therefore
//! limit what they decompress and allocate, and never panic.
//! The `decode_*` functions take plaintext and are public for the fuzz targets.

mod encoding;
mod index;
mod name;
mod pack;
mod reader;
mod snapshot;
#[cfg(test)]
mod tests;
mod tree;

pub use encoding::{Blob, BlobKind, decode_file};
pub(crate) use encoding::{BlobDecoder, MAX_DATA_BYTES, MAX_TREE_BYTES, encode_file, read_file};
pub use index::{IndexFile, IndexPack, decode_index};
pub use name::escape_name;
pub use pack::decode_pack_header;
pub(crate) use pack::{PackBuilder, verify_pack};
pub(crate) use reader::{Location, Reader, read_range};
pub use snapshot::decode_snapshot;
pub(crate) use snapshot::{read_exclusions, read_snapshot};
pub(crate) use tree::{LinkKey, MAX_TREE_DEPTH, find_node};
pub use tree::{Node, NodeKind, Xattr, decode_tree};

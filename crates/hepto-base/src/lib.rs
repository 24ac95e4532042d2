//! Utilities shared by several hepto-node crates. This crate knows nothing about nodes, clusters or
//! k3s, and depends on no other crate of the workspace.

pub mod atomic_file;
mod byte_reader;
pub mod host_name;
pub mod mountinfo;
pub mod process;
pub mod shared_dir;
mod spelling;
mod table;
mod timestamp;
mod token_bucket;
pub mod units;

pub use byte_reader::ByteReader;
pub use spelling::nearest;
pub use table::table;
pub use timestamp::Timestamp;
pub use token_bucket::TokenBucket;

//! A session on a repository of another node: a stream of the request service. Its server is
//! `service/repository_session.rs`.

pub mod cached;
pub mod client;
pub mod message;
pub mod metadata;
pub mod overview;

pub(crate) use self::metadata::claimed_bytes;
pub use self::metadata::metadata;

//! A session on a repository of another node: a stream of the request service. Its server is
//! `service/repository_session.rs`.

pub(crate) mod client;
pub mod message;

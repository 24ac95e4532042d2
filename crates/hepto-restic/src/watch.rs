//! Tracks which inodes change between captures, so that a capture need not list every file.
//!
//! A long-lived [`Watcher`] records fanotify's events. Writes through mappings, AIO and, on older kernels, io_uring have no event, but they
//! need a file that is open for writing. Either that file has been closed, which is an event, or the capture's [`ChangeClient`] finds it.
//!
//! The result only selects the files to inspect. Their status decides whether they have changed, as in a full listing.
//! The exception is a file with the same size and mtime that nothing has opened for writing: a new ctime does not make a capture read it.

mod client;
mod fanotify;
mod inodes;
mod journal;
mod query;
#[cfg(test)]
mod tests;
mod watcher;

pub use client::{ChangeClient, Changes};
pub use fanotify::decode_events;
pub use inodes::Inodes;
pub use query::{ChangeQuery, ChangeResponse, Cursor, FullListing};
pub use watcher::Watcher;

//! Tests of whole nodes against a mock API server, with simulated time.

mod cache;
mod controllers;
mod drain;
mod election;
mod ha;
mod node_cache;
mod own_node;
mod storage;

use crate::testing::{fixture, mock};

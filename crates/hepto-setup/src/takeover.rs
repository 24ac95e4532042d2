//! The checks and the plan of `hepto-node master takeover`.
//!
//! `agent` queries the surviving nodes, and `snapshot` fetches and verifies the snapshot.
//! `settings` derives the new master's config by the table in `config_keys`, and
//! `resources` checks that it fits. Without an
//! agent, `old_address` looks for the old master. For new keys, `survivor` converts the other
//! nodes, and `objects` updates what the datastore has inherited.

pub mod agent;
mod config_keys;
pub mod objects;
pub mod old_address;
pub mod placeholders;
pub mod resources;
pub mod settings;
pub mod snapshot;
pub mod survivor;

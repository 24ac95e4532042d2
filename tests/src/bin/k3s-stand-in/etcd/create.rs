//! The initial state of a member with an empty disk.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::Context;

use super::{JOIN_PATH, State, TOO_MANY_LEARNERS, post, random_id};
use crate::config::Config;
use crate::pki;

/// Creates a cluster.
pub fn bootstrap(config: &Config) -> anyhow::Result<State> {
    Ok(State {
        cluster: random_id()?,
        members: BTreeSet::from([config.node.clone()]),
        nodes: "{}".into(),
        ..State::default()
    })
}

/// Joins an existing cluster through `server`.
pub fn join(config: &Config, server: &str, token: &str) -> anyhow::Result<State> {
    let result = loop {
        match post(server, JOIN_PATH, token, &config.node) {
            Err(error) if error.to_string().contains(TOO_MANY_LEARNERS) => {
                eprintln!("Waiting for other members to finish joining etcd cluster");
                std::thread::sleep(Duration::from_secs(1));
            }
            result => break result.context("etcd cluster join failed")?,
        }
    };
    let mut state: State = serde_json::from_str(&result)?;
    let dir = config.data.join("server/tls");
    for (name, text) in std::mem::take(&mut state.files) {
        pki::write(&dir.join(name), &text)?;
    }
    eprintln!("etcd: joined by {server}");
    Ok(state)
}

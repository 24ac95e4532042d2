//! Reads and polls what a node reports. A wait panics with the last report after its timeout, which
//! is [`TIMEOUT`] unless it is an argument.

use std::time::{Duration, Instant};

use serde_json::Value;

use crate::{Node, TIMEOUT, ensure, within};

/// Returns the first element of a JSON array whose `key` has this value.
#[must_use]
pub fn find_by<'a>(array: &'a Value, key: &str, value: &str) -> Option<&'a Value> {
    array.as_array()?.iter().find(|item| item[key] == value)
}

/// Starts all nodes, and waits until they can ping each other.
pub fn start_mesh(nodes: &mut [Node]) {
    nodes.iter_mut().for_each(Node::start);
    wait_for_mesh(&*nodes);
}

/// Waits until all nodes can ping each other, and returns the elapsed time.
pub fn wait_for_mesh<'a>(nodes: impl IntoIterator<Item = &'a Node>) -> Duration {
    let nodes: Vec<_> = nodes.into_iter().collect();
    Node::wait_for_mesh(&nodes, Instant::now(), TIMEOUT)
}

impl Node {
    /// Returns the value at a JSON pointer into the status. Panics if the node is not running.
    #[track_caller]
    pub fn field(&self, pointer: &str) -> Value {
        let status = self.status().expect("the node is running");
        status.pointer(pointer).cloned().unwrap_or_default()
    }

    /// Returns the problem with this code. Panics if the node is not running.
    #[track_caller]
    pub fn problem(&self, code: &str) -> Option<Value> {
        find_by(&self.field("/problems"), "code", code).cloned()
    }

    /// Returns a peer's entry in `peers --json`. Panics if the node is not running.
    #[track_caller]
    pub fn peer(&self, name: &str) -> Option<Value> {
        let peers = self.peers().expect("the node is running");
        peers.into_iter().find(|peer| peer["name"] == name)
    }

    /// Waits until the status satisfies `condition`, and returns it.
    pub fn wait_for_status(
        &self,
        timeout: Duration,
        what: &str,
        condition: impl Fn(&Value) -> bool,
    ) -> Value {
        let poll = || {
            let status = self.status()?;
            ensure(condition(&status), &status).map(|()| status)
        };
        within(timeout, &format!("{}: {what}", self.name()), poll).0
    }

    /// Waits until the status has `value` at a JSON pointer, and returns the status.
    pub fn wait_for_field(&self, pointer: &str, value: impl Into<Value>) -> Value {
        let value = value.into();
        self.wait_for_status(TIMEOUT, &format!("{pointer} is {value}"), |status| {
            *status.pointer(pointer).unwrap_or(&Value::Null) == value
        })
    }

    /// Waits until the node responds on its control socket, and returns the status.
    pub fn wait_until_running(&self) -> Value {
        self.wait_for_status(TIMEOUT, "the node responds", |_| true)
    }

    /// Waits until the node is ready, and returns the status.
    pub fn wait_until_ready(&self) -> Value {
        self.wait_for_field("/ready", true)
    }

    /// Waits for the problem with this code, and returns it.
    pub fn wait_for_problem(&self, code: &str, timeout: Duration) -> Value {
        let find = |status: &Value| find_by(&status["problems"], "code", code).cloned();
        let status = self.wait_for_status(timeout, code, |status| find(status).is_some());
        find(&status).expect("the wait has found it")
    }

    /// Waits until the node responds without the problem with this code.
    pub fn wait_for_no_problem(&self, code: &str, timeout: Duration) {
        self.wait_for_status(timeout, &format!("{code} clears"), |status| {
            find_by(&status["problems"], "code", code).is_none()
        });
    }

    /// Waits until a peer's entry in `peers --json` has `value` at `key`, and returns the entry.
    pub fn wait_for_peer(&self, name: &str, key: &str, value: impl Into<Value>) -> Value {
        let value = value.into();
        let poll = || {
            let peers = Value::from(self.peers()?);
            let peer = find_by(&peers, "name", name).filter(|peer| peer[key] == value);
            peer.cloned().ok_or(peers.to_string())
        };
        let what = format!("{}: {key} of {name} is {value}", self.name());
        within(TIMEOUT, &what, poll).0
    }
}

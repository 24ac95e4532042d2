//! The agent's client load balancer, as in k3s: it starts with the configured server, discovers the
//! others, and stores them for the next start with the same configured server.

use std::collections::BTreeSet;
use std::net::TcpStream;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};

use anyhow::Context;
use hepto_base::sync::lock;
use serde_json::{Value, json};

use crate::client::{self, Auth};
use crate::config::{Config, Role};
use crate::pki;

/// The known servers.
#[derive(Debug, Clone, Default)]
pub struct Balancer {
    first: String,
    file: Option<PathBuf>,
    others: Arc<Mutex<BTreeSet<String>>>,
    /// The server that responded last.
    last_good: Arc<Mutex<Option<String>>>,
}

impl Balancer {
    /// Loads an agent's stored servers. A server's kubelet uses only the local server.
    pub fn open(config: &Config) -> anyhow::Result<Balancer> {
        let mut balancer = Balancer::default();
        if config.role == Role::Server {
            balancer.first = client::LOCALHOST.to_owned();
            return Ok(balancer);
        }
        balancer.first = config.server().context("server")?.to_owned();
        let file = config.data.join("agent/etc/k3s-agent-load-balancer.json");
        let stored = std::fs::read_to_string(&file).ok();
        let stored: Option<Value> = stored.and_then(|text| serde_json::from_str(&text).ok());
        balancer.file = Some(file);
        if let Some(stored) = stored.filter(|stored| stored["ServerURL"] == *balancer.first) {
            balancer.update_servers(&stored["ServerAddresses"])?;
        }
        Ok(balancer)
    }

    /// Replaces and stores the list of discovered servers.
    pub fn update_servers(&self, addresses: &Value) -> anyhow::Result<()> {
        let names: BTreeSet<String> = serde_json::from_value(addresses.clone()).unwrap_or_default();
        let Some(file) = &self.file else {
            return Ok(());
        };
        if *lock(&self.others) == names {
            return Ok(());
        }
        let text = json!({ "ServerURL": self.first, "ServerAddresses": names });
        pki::write(file, &text.to_string())?;
        *lock(&self.others) = names;
        Ok(())
    }

    /// Returns the servers in order of preference: last good, configured, discovered.
    pub fn servers(&self) -> Vec<String> {
        let mut servers: Vec<_> = lock(&self.last_good).iter().cloned().collect();
        let others = lock(&self.others).clone();
        for server in [self.first.clone()].into_iter().chain(others) {
            if !servers.contains(&server) {
                servers.push(server);
            }
        }
        servers
    }

    /// Connects to the first reachable server.
    pub fn connect(&self) -> Option<TcpStream> {
        let mut servers = self.servers().into_iter();
        servers.find_map(|server| {
            let socket = client::connect(&server).ok()?;
            *lock(&self.last_good) = Some(server);
            Some(socket)
        })
    }

    /// Sends a request to each server in turn until one succeeds.
    pub fn request(
        &self,
        auth: &Auth<'_>,
        method: &str,
        path: &str,
        headers: &[(&str, &str)],
        body: &str,
    ) -> anyhow::Result<String> {
        let mut response = Err(anyhow::anyhow!("no server is known"));
        for server in self.servers() {
            response = client::request(&server, auth, method, path, headers, body);
            if response.is_ok() {
                *lock(&self.last_good) = Some(server);
                break;
            }
        }
        response
    }
}

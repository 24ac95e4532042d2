//! A client that keeps uploading packages to Gitea. Each is a file in one claim, and a database row
//! in the other.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, bail};
use hepto_tests::{Home, Node};

use crate::check::eventually;

const WRITE_INTERVAL: Duration = Duration::from_secs(1);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);

/// Dropping it stops the writes.
pub struct Client(Arc<Mutex<State>>);

/// What the client has observed since [`Client::begin_period`].
pub struct Period {
    pub duration: Duration,
    /// The sum of those intervals between confirmed writes in which a write failed.
    pub downtime: Duration,
    pub confirmed: usize,
}

struct State {
    target: Option<Target>,
    /// The number of each confirmed write, and when it was sent.
    confirmed: Vec<(u64, Instant)>,
    period_start: Instant,
    downtime: Duration,
}

/// Gitea's Service, and the network namespaces of the nodes through which it is reachable.
#[derive(Clone)]
struct Target {
    service: SocketAddr,
    token: String,
    nodes: Vec<(Arc<Home>, PathBuf)>,
}

impl Client {
    /// Creates a client that is idle until [`Client::connect`].
    pub fn new() -> Client {
        let state = Arc::new(Mutex::new(State {
            target: None,
            confirmed: Vec::new(),
            period_start: Instant::now(),
            downtime: Duration::ZERO,
        }));
        let weak = Arc::downgrade(&state);
        thread::spawn(move || keep_writing(&weak));
        Client(state)
    }

    /// Writes through the first of `nodes` that accepts a connection.
    pub fn connect(&self, nodes: &[Node], service: SocketAddr, token: &str) {
        let namespace = |node: &Node| {
            let path = format!("/run/netns/hepto-{}.{}", node.spec.cluster, node.name());
            (node.home().clone(), PathBuf::from(path))
        };
        lock(&self.0).target = Some(Target {
            service,
            token: token.to_owned(),
            nodes: nodes.iter().map(namespace).collect(),
        });
    }

    /// Stops writing until the next [`Client::connect`]. The interval counts as downtime.
    pub fn disconnect(&self) {
        lock(&self.0).target = None;
    }

    pub fn begin_period(&self) {
        let mut state = lock(&self.0);
        state.period_start = Instant::now();
        state.downtime = Duration::ZERO;
    }

    pub fn period(&self) -> Period {
        let start = lock(&self.0).period_start;
        let downtime = lock(&self.0).downtime;
        Period {
            duration: start.elapsed(),
            downtime,
            confirmed: self.confirmed_since(start),
        }
    }

    pub fn confirmed_since(&self, start: Instant) -> usize {
        let state = lock(&self.0);
        let writes = state.confirmed.iter();
        writes.filter(|(_, sent)| *sent >= start).count()
    }

    /// Reads every confirmed write back. Returns those that are missing, and forgets them.
    pub fn take_lost_writes(&self) -> Result<Vec<u64>> {
        let target = lock(&self.0).target.clone().context("not connected")?;
        let confirmed = lock(&self.0).confirmed.clone();
        let mut lost = Vec::new();
        for (number, _) in &confirmed {
            let response = eventually(|| target.request("GET", *number, ""))?;
            if response != (200, contents(*number)) {
                lost.push(*number);
            }
        }
        if lost.len() == confirmed.len() {
            bail!("none of {} writes can be read", lost.len());
        }
        let mut state = lock(&self.0);
        state.confirmed.retain(|(number, _)| !lost.contains(number));
        Ok(lost)
    }
}

impl Target {
    /// Returns the status code and the body of the response.
    fn request(&self, method: &str, number: u64, body: &str) -> Result<(u16, String)> {
        let mut stream = self.open()?;
        stream.set_read_timeout(Some(RESPONSE_TIMEOUT))?;
        let request = format!(
            "{method} /api/packages/tester/generic/writes/{number}/file HTTP/1.0\r\n\
             Host: gitea\r\nAuthorization: token {}\r\nContent-Length: {}\r\n\r\n{body}",
            self.token,
            body.len()
        );
        stream.write_all(request.as_bytes())?;
        let mut response = String::new();
        stream.read_to_string(&mut response)?;
        let (head, body) = response.split_once("\r\n\r\n").context("no response")?;
        let status = head.split(' ').nth(1).context("no status code")?;
        Ok((status.parse()?, body.to_owned()))
    }

    fn open(&self) -> Result<TcpStream> {
        let connect = |home: &Home, path: &PathBuf| -> Result<TcpStream> {
            let network = home.space().network_at(path)?;
            Ok(network.run(|| TcpStream::connect_timeout(&self.service, CONNECT_TIMEOUT))??)
        };
        let mut nodes = self.nodes.iter();
        let stream = nodes.find_map(|(home, path)| connect(home, path).ok());
        stream.context("no node reaches Gitea")
    }
}

fn keep_writing(state: &Weak<Mutex<State>>) {
    let mut number = 0;
    let mut last_confirmed = Instant::now();
    let mut last_failure = None;
    while let Some(state) = state.upgrade() {
        number += 1;
        let sent = Instant::now();
        let target = lock(&state).target.clone();
        let response = match target {
            Some(target) => target.request("PUT", number, &contents(number)),
            None => Err(anyhow!("not connected")),
        };
        if let Ok((201, _)) = response {
            let mut state = lock(&state);
            if last_failure.take().is_some() {
                let gap = last_confirmed.max(state.period_start).elapsed();
                println!("client: write {number} is confirmed after {gap:.1?}");
                state.downtime += gap;
            }
            state.confirmed.push((number, sent));
            last_confirmed = Instant::now();
        } else {
            let failure = format!("{:?}", response.map_err(|error| error.to_string()));
            if last_failure.as_ref() != Some(&failure) {
                println!("client: write {number} failed: {failure:.200}");
            }
            last_failure = Some(failure);
        }
        thread::sleep(WRITE_INTERVAL.saturating_sub(sent.elapsed()));
    }
}

fn contents(number: u64) -> String {
    format!("write {number}")
}

fn lock(state: &Mutex<State>) -> MutexGuard<'_, State> {
    state.lock().expect("no holder of the lock panics")
}

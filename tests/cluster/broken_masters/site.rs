//! A site on an agent, and the clients that use it and the API during a change of masters.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::io::Read;
use std::net::{SocketAddr, TcpStream};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Error, Result, anyhow, ensure};
use hepto_lab::Namespaces;
use hepto_tests::Node;
use serde_json::json;

use crate::check::{eventually, seconds, seconds_since};
use crate::cluster::Cluster;
use crate::objects::{get, kubectl};
use crate::pods;
use crate::writer::Writer;

const AGENT: &str = "ceres";
const REQUEST_INTERVAL: Duration = Duration::from_millis(200);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

/// The pod on the agent, behind a Service.
pub struct Site {
    network: Namespaces,
    address: SocketAddr,
    /// Counts the Services, and makes names unique.
    services: Cell<u32>,
}

impl Site {
    pub fn deploy(cluster: &Cluster) -> Site {
        let master = cluster.master();
        pods::create(master, &[pods::pod(AGENT, None)]);
        let mut site = Site {
            network: cluster.node(AGENT).space(),
            address: ([0; 4], 80).into(),
            services: Cell::new(0),
        };
        site.check_controllers(master).expect("the site responds");
        let service = get(master, "service site-1").expect("the Service");
        let address = service["spec"]["clusterIP"].as_str().expect("an address");
        site.address.set_ip(address.parse().expect("an IP address"));
        site
    }

    /// Checks that the watches of CoreDNS, the endpoint controller and kube-proxy see a new Service.
    pub fn check_controllers(&self, master: &Node) -> Result<()> {
        self.services.set(self.services.get() + 1);
        let name = format!("site-{}", self.services.get());
        let ports = json!([{ "port": 80, "targetPort": pods::PORT }]);
        let service = json!({
            "apiVersion": "v1", "kind": "Service", "metadata": { "name": name },
            "spec": { "selector": { "app": pods::SERVICE }, "ports": ports },
        });
        pods::create(master, &[service]);
        let server = format!("{name}.default.svc.cluster.local:80");
        eventually(|| pods::exec(master, AGENT, &["ask", &server]).map_err(Error::msg)).map(drop)
    }

    /// Runs `change` while one client writes to the API of `master`, and another requests the site.
    /// No request may fail, and no acknowledged write may be lost.
    pub fn observe(&self, master: &Node, change: impl FnOnce() -> Result<()>) -> Result<String> {
        let writer = Writer::new(master).map_err(Error::msg)?;
        let prefix = format!("write-{}", self.services.get());
        let stop = AtomicBool::new(false);
        let start = Instant::now();
        let address = self.address;
        let network = &self.network;
        let (result, responses) = thread::scope(|scope| {
            let visitor = scope.spawn(|| network.run(|| visit(address, &stop)));
            let result = catch_unwind(AssertUnwindSafe(|| writer.during(&prefix, change)));
            stop.store(true, Ordering::Relaxed);
            (result, visitor.join().expect("the visitor does not panic"))
        });
        let took = seconds_since(start);
        self.services.set(self.services.get() + 1);
        let (result, writes) = result.map_err(|_| anyhow!("the change has panicked"))?;
        result?;
        let responses = responses?;
        let failed = responses
            .iter()
            .filter(|has_response| !**has_response)
            .count();
        ensure!(
            failed == 0,
            "{failed} of {} requests failed",
            responses.len()
        );

        let stored = eventually(|| kubectl(master, "get configmaps -o name").map_err(Error::msg))?;
        let stored: BTreeSet<_> = stored
            .lines()
            .filter_map(|line| line.strip_prefix("configmap/"))
            .collect();
        let lost = writes
            .names
            .iter()
            .filter(|name| !stored.contains(name.as_str()));
        let lost: Vec<_> = lost.collect();
        ensure!(lost.is_empty(), "acknowledged writes are lost: {lost:?}");
        self.check_controllers(master).context("a watch is stuck")?;
        Ok(format!(
            "took {took}; longest gap between writes {}; all {} writes kept; all {} requests served",
            seconds(writes.longest_gap),
            writes.names.len(),
            responses.len()
        ))
    }
}

/// Returns for each request whether it had a response.
fn visit(address: SocketAddr, stop: &AtomicBool) -> Vec<bool> {
    let request = || {
        let mut stream = TcpStream::connect_timeout(&address, REQUEST_TIMEOUT)?;
        stream.set_read_timeout(Some(REQUEST_TIMEOUT))?;
        stream.read_exact(&mut [0])
    };
    let mut responses = Vec::new();
    while !stop.load(Ordering::Relaxed) {
        responses.push(request().is_ok());
        thread::sleep(REQUEST_INTERVAL);
    }
    responses
}

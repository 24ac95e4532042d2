//! Rehearsals beside a running application.

use std::collections::{BTreeMap, BTreeSet};
use std::process::Stdio;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Error, Result, ensure};
use hepto_tests::{Node, guide};
use serde_json::Value;

use super::application::{Application, Kind};
use super::nodes;
use crate::check::{eventually, seconds_since};
use crate::node::data_dir;
use crate::objects::elements;
use crate::process::nft;
use crate::terminal::Transcript;

const WRITE_INTERVAL: Duration = Duration::from_secs(10);
const POD_ADDRESSES: &str = "status.podIPs[*].ip";

pub fn under_writes(original: &Application<'_>) -> Result<String> {
    nodes::images(original)?;
    let text = original.write()?;
    original.back_up()?;
    let mut items = original.items()?;
    let pods = original.pod_fields("metadata.uid")?;
    let copy = copy_of(original);
    let primary = original.primary()?;
    let start = Instant::now();
    start_counting(primary, &original.pod_fields(POD_ADDRESSES)?);
    let rehearsal = thread::scope(|scope| {
        let command = scope.spawn(|| {
            rehearse(original, &text, "--keep").map(|transcript| (transcript, seconds_since(start)))
        });
        while !command.is_finished() {
            items.insert(original.write()?);
            thread::sleep(WRITE_INTERVAL);
        }
        let (transcript, took) = command.join().expect("the thread does not panic")?;
        transcript.require(0, &[])?;
        check_isolation(&copy, original)?;
        anyhow::Ok((copy.pod_fields(POD_ADDRESSES)?, took))
    });
    let packets = stop_counting(primary)?;
    copy.delete_namespace()?;
    let (addresses, took) = rehearsal?;
    let is_from_copy = addresses
        .iter()
        .any(|address| packets.contains_key(address));
    ensure!(
        !packets.is_empty() && !is_from_copy,
        "the copy has {addresses:?}, and the original has received {packets:?}"
    );
    ensure!(
        original.items()? == items,
        "the original's items are not {items:?}"
    );
    ensure!(
        original.pod_fields("metadata.uid")? == pods,
        "a pod was replaced"
    );
    wait_for_cleanup(&copy)?;
    Ok(format!(
        "{took}; 0 of {} packets are from the copy",
        packets.values().sum::<u64>()
    ))
}

/// Connects from the copy to the original's addresses.
fn check_isolation(copy: &Application<'_>, original: &Application<'_>) -> Result<()> {
    ensure!(
        copy.primary()?.name() != original.primary()?.name(),
        "the copy is in the same home"
    );
    let Kind { name, port, .. } = copy.kind;
    let reachable = |target: &Application<'_>| {
        let addresses: Vec<_> = target.pod_fields(POD_ADDRESSES)?.into_iter().collect();
        let addresses = addresses.join(" ");
        let script = format!(
            "for host in {addresses}; do timeout 5 bash -c \": </dev/tcp/$host/{port}\" && echo $host; done; true"
        );
        let exec = format!(
            "--namespace {} exec deployment/{name} -- bash -c",
            copy.kind.namespace
        );
        let arguments: Vec<_> = exec.split(' ').chain([script.as_str()]).collect();
        copy.cluster
            .master()
            .kubectl(&arguments)
            .map_err(Error::msg)
    };
    ensure!(
        !reachable(copy)?.is_empty(),
        "the copy does not reach itself"
    );
    let reached = reachable(original)?;
    ensure!(reached.is_empty(), "the copy reaches {reached}");
    Ok(())
}

/// Counts the packets for these pods by their source, before any network policy of their node.
fn start_counting(node: &Node, addresses: &BTreeSet<String>) {
    let rule = |address: &String| {
        let family = if address.contains(':') { "ip6" } else { "ip" };
        format!("{family} daddr {address} update @from_{family} {{ {family} saddr counter }}\n")
    };
    let rules: String = addresses.iter().map(rule).collect();
    let table = format!(
        "table inet original {{
            set from_ip {{ type ipv4_addr; flags dynamic; }}
            set from_ip6 {{ type ipv6_addr; flags dynamic; }}
            chain prerouting {{ type filter hook prerouting priority 0; {rules} }}
            chain output {{ type filter hook output priority 0; {rules} }}
        }}"
    );
    nft(&node.space(), &table);
}

fn stop_counting(node: &Node) -> Result<BTreeMap<String, u64>> {
    let table = node.exec_net(&["nft", "--json", "list table inet original"]);
    nft(&node.space(), "delete table inet original");
    let table: Value = serde_json::from_str(&table.map_err(Error::msg)?)?;
    let sources = elements(&table["nftables"]).flat_map(|entry| elements(&entry["set"]["elem"]));
    let parse = |source: &Value| {
        let address = source["elem"]["val"].as_str().map(str::to_owned);
        address.zip(source["elem"]["counter"]["packets"].as_u64())
    };
    sources
        .map(parse)
        .collect::<Option<_>>()
        .with_context(|| format!("cannot parse {table}"))
}

/// Only the original has the text. If no earlier row has written, the copy has no item at all.
pub fn empty_copy(original: &Application<'_>) -> Result<String> {
    nodes::images(original)?;
    original.back_up()?;
    let text = original.write()?;
    let output = rehearse(original, &text, "")?.require(1, &["E-REHEARSAL-FAILED"])?;
    let error = output
        .lines()
        .find(|line| line.contains("the expected text"));
    let error = error.context("it has failed for another reason")?;
    wait_for_cleanup(&copy_of(original))?;
    Ok(error.to_owned())
}

pub fn killed(original: &Application<'_>) -> Result<String> {
    nodes::images(original)?;
    let saved = original.save()?;
    let copy = copy_of(original);
    let master = original.cluster.master();
    let mut command = master.command(&["volume", "rehearse", original.kind.namespace, "--yes"]);
    let mut child = master.home().space().spawn(command.stdout(Stdio::null()))?;
    let started = eventually(|| copy.list(&format!("deployment/{}", copy.kind.name)));
    child.kill()?;
    let status = child.wait()?;
    let start = Instant::now();
    started?;
    ensure!(status.code().is_none(), "it had already exited: {status}");
    wait_for_cleanup(&copy)?;
    let took = seconds_since(start);
    original.check(&saved)?;
    Ok(took)
}

fn rehearse(original: &Application<'_>, text: &str, options: &str) -> Result<Transcript> {
    let path = original.script("site_path")?;
    let command = guide::block("backups/restore.md#rehearse-a-recovery").replace("Acides", text);
    original.try_guide(&format!("{command} --path {} {options}", path.trim()))
}

fn copy_of<'a>(original: &Application<'a>) -> Application<'a> {
    let namespace = format!("rehearsal-{}", original.kind.namespace).leak();
    Application {
        kind: Kind {
            namespace,
            ..original.kind
        },
        ..*original
    }
}

/// Waits until no object and no directory of the copy is left.
fn wait_for_cleanup(copy: &Application<'_>) -> Result<()> {
    eventually(|| {
        let mut listing = copy.kubectl("get namespaces,pv,configmaps --all-namespaces")?;
        for node in &copy.cluster.nodes {
            let storage = data_dir(node).join("storage");
            let entries = storage.read_dir().into_iter().flatten().flatten();
            listing.extend(entries.map(|entry| format!("{}\n", entry.path().display())));
        }
        let left: Vec<&str> = listing
            .lines()
            .filter(|line| line.contains(copy.kind.namespace))
            .collect();
        ensure!(left.is_empty(), "left behind: {left:#?}");
        Ok(())
    })
}

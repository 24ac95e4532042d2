//! The only master hands its role to an agent, while a client writes to the datastore.

use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Error, Result, anyhow, ensure};
use hepto_tests::Node;

use super::world::{World, printed_command, wait};
use crate::check::seconds;
use crate::node::data_dir;
use crate::objects::kubectl;

const WRITE_INTERVAL: Duration = Duration::from_secs(2);

pub fn run(world: &mut World) -> Result<()> {
    let old = world.master();
    let name = if old.name() == "pluto" {
        "mars"
    } else {
        "pluto"
    };
    let new = world.node(name);
    let pods = world.gitea.ready_pods()?;
    let output = world.command(new, "hepto-node master accept")?;
    let command = printed_command(&output, "master move")?;
    let confirmed = thread::scope(|scope| {
        let handover = scope.spawn(|| world.command(old, &command));
        let confirmed = write_secrets([old, new], || handover.is_finished());
        let output = handover
            .join()
            .map_err(|_| anyhow!("the command panicked"))??;
        ensure!(!output.contains("W-HANDOVER"), "{output}");
        Ok(confirmed)
    })?;

    let secrets = kubectl(new, "get secrets --output=name").map_err(Error::msg)?;
    ensure!(!confirmed.is_empty(), "no write was confirmed");
    for secret in confirmed {
        ensure!(secrets.contains(&secret), "{secret} is lost");
    }
    for node in &world.gitea.cluster.nodes {
        let has_datastore = data_dir(node).join("server/db").exists();
        ensure!(
            has_datastore == (node.name() == name),
            "{} has a datastore: {has_datastore}",
            node.name()
        );
    }
    world.set_master(name);
    let current = wait("Gitea is ready", || world.gitea.ready_pods())?;
    ensure!(current == pods, "{current:?} have replaced {pods:?}");
    Ok(())
}

/// Creates Secrets through either master, and returns the names of those that were confirmed.
fn write_secrets(masters: [&Node; 2], is_finished: impl Fn() -> bool) -> Vec<String> {
    let mut confirmed = Vec::new();
    let mut last_write = Instant::now();
    let mut max_gap = Duration::ZERO;
    for number in (0..u32::MAX).take_while(|_| !is_finished()) {
        let name = format!("to-{}-{number:04}", masters[1].name());
        let create =
            format!("create secret generic {name} --from-literal=a=b --request-timeout=3s");
        let is_written = masters.iter().any(|node| kubectl(node, &create).is_ok());
        max_gap = max_gap.max(last_write.elapsed());
        if is_written {
            confirmed.push(name);
            last_write = Instant::now();
        }
        thread::sleep(WRITE_INTERVAL);
    }
    println!(
        "the API confirmed {} writes, at most {} apart",
        confirmed.len(),
        seconds(max_gap)
    );
    confirmed
}

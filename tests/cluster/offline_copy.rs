//! The guides' commands for the offline copy, and for a takeover.

use std::path::Path;
use std::sync::Arc;
use std::thread;

use anyhow::{Result, ensure};
use hepto_lab::LAN;
use hepto_tests::{Home, Laptop, Machine, Node, Outcome, guide};

use crate::check::eventually;
use crate::cluster::{Cluster, install_images};
use crate::node::{data_dir, operator_key};
use crate::terminal::{self, Transcript};

/// The directory of the copies in the guide.
const EXAMPLE_DIRECTORY: &str = "/media/usb/acides";
const LAPTOP_HOME: u8 = 9;
const NEW_HOME: u8 = 8;
/// In the laptop's home directory.
const COPIES: &str = "copies";

/// Returns a laptop behind NAT that may pull from `master`.
pub fn enroll(cluster: &Cluster, master: &Node) -> Laptop {
    let laptop = Laptop::new(&cluster.lab, LAPTOP_HOME);
    laptop.enroll(master, &["vault", "--backups-only"]);
    laptop.shell(&format!("install -d -o nobody {COPIES}"));
    laptop
}

pub fn pull(laptop: &Laptop) -> Outcome {
    let section = "backups/offline-copy.md#pull-from-another-computer";
    run(laptop, &guide::command(section, "volume pull"))
}

pub fn verify(laptop: &Laptop) -> Outcome {
    run(
        laptop,
        &guide::block("backups/offline-copy.md#verify-the-copy"),
    )
}

fn run(laptop: &Laptop, command: &str) -> Outcome {
    let script = command
        .replace(EXAMPLE_DIRECTORY, COPIES)
        .replace("acides.yaml", "access/*.yaml");
    let outcome = Outcome::in_space(
        laptop.space(),
        laptop
            .command("sh")
            .env_remove("HEPTO_REMOTE")
            .args(["-c", &script]),
    );
    println!("laptop$ {script}\n{}", outcome.text);
    outcome
}

/// Replaces the cluster's destroyed nodes with the master `name` on a new machine. `provide` gives
/// it what it would download besides the usual images.
pub fn rebuild(
    cluster: &mut Cluster,
    name: &str,
    laptop: &Laptop,
    provide: fn(&Node) -> Result<()>,
) -> Result<Transcript> {
    let command = guide::block("backups/offline-copy.md#recover-from-the-copy");
    let command = command.replace(
        EXAMPLE_DIRECTORY,
        &laptop.directory.join(COPIES).to_string_lossy(),
    );
    replace_all_nodes(cluster, name, &command, provide)
}

/// Like [`rebuild`], with any `master takeover` command.
pub fn replace_all_nodes(
    cluster: &mut Cluster,
    name: &str,
    command: &str,
    provide: fn(&Node) -> Result<()>,
) -> Result<Transcript> {
    // Their network namespaces still have their addresses.
    for node in &cluster.nodes {
        cluster.disconnect(node);
    }
    cluster.nodes.clear();
    let home = cluster.lab.home(NEW_HOME);
    run_takeover(cluster, name, home, command, provide)
}

/// Adds the master `name` on a new machine, from a snapshot file.
pub fn take_over(
    cluster: &mut Cluster,
    name: &str,
    from: &Path,
    provide: fn(&Node) -> Result<()>,
) -> Result<Transcript> {
    let command = guide::block("recover/lost-node.md#on-a-new-machine");
    let command = command.replace("grumpy.age", &from.to_string_lossy());
    let home = cluster.lab.home(NEW_HOME);
    run_takeover(cluster, name, home, &command, provide)
}

/// Runs a `master takeover` command in `home`, and adds the master `name` that it starts.
pub fn run_takeover(
    cluster: &mut Cluster,
    name: &str,
    home: Arc<Home>,
    command: &str,
    provide: fn(&Node) -> Result<()>,
) -> Result<Transcript> {
    let lab = &cluster.lab;
    lab.serve_dns_roots();
    let machine = Machine::new(lab, "new", home);
    machine.run(&format!(
        "ip route replace default via 192.168.77.254 dev {LAN}"
    ));
    cluster.nodes.insert(0, machine.node(name));
    let master = cluster.master();
    let script = command.replace("operator.key", &operator_key().to_string_lossy());
    let script = format!("{script} --yes --out new/etc --storage new/srv");
    thread::scope(|scope| {
        let provider = scope.spawn(|| {
            // k3s unpacks itself long before it imports images.
            eventually(|| Ok(data_dir(master).join("data").metadata()?))?;
            install_images(master);
            provide(master)
        });
        let transcript = terminal::try_run(master, &script)?;
        let provided = provider.join().expect("the provider does not panic");
        ensure!(provided.is_ok(), "{provided:?}\n{}", transcript.text);
        Ok(transcript)
    })
}

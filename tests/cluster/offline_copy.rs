//! The volume guide's commands for the offline copy: the pull, and the rebuild on a new machine.

use std::path::Path;
use std::thread;

use anyhow::{Result, ensure};
use hepto_lab::LAN;
use hepto_tests::{Laptop, Machine, Node, Outcome};

use crate::check::eventually;
use crate::cluster::{Cluster, install_images};
use crate::node::{data_dir, operator_key};
use crate::replication::guide::PAGE;
use crate::terminal::{self, Transcript};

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

/// Returns the guide's command that contains `marker`.
fn command(marker: &str, copies: &Path) -> String {
    let blocks = PAGE.split("```").skip(1).step_by(2);
    let line = blocks
        .flat_map(str::lines)
        .find(|line| line.starts_with("hepto-node") && line.contains(marker));
    line.expect("the guide has the command")
        .replace("/media/usb/acides", &copies.to_string_lossy())
}

pub fn pull(laptop: &Laptop) -> Outcome {
    run(laptop, "volume pull")
}

pub fn verify(laptop: &Laptop) -> Outcome {
    run(laptop, "volume verify")
}

fn run(laptop: &Laptop, marker: &str) -> Outcome {
    let script = command(marker, Path::new(COPIES)).replace("acides.yaml", "access/*.yaml");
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
    // Their network namespaces still have their addresses.
    for node in &cluster.nodes {
        cluster.disconnect(node);
    }
    cluster.nodes.clear();
    take_over(cluster, name, &laptop.directory.join(COPIES), provide)
}

/// Adds the master `name` on a new machine, from pulled copies or a snapshot file.
pub fn take_over(
    cluster: &mut Cluster,
    name: &str,
    from: &Path,
    provide: fn(&Node) -> Result<()>,
) -> Result<Transcript> {
    let lab = &cluster.lab;
    lab.serve_dns_roots();
    let machine = Machine::new(lab, "new", lab.home(NEW_HOME));
    machine.run(&format!(
        "ip route replace default via 192.168.77.254 dev {LAN}"
    ));
    cluster.nodes.insert(0, machine.node(name));
    let master = cluster.master();
    let script =
        command("takeover", from).replace("operator.key", &operator_key().to_string_lossy());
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

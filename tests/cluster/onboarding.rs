//! Three homes behind routers, whose nodes are set up by `create` and `join`. The machines have no
//! systemd, so the test starts the nodes.

use anyhow::{Result, ensure};
use hepto_tests::{Families, Lab, Lan};

use crate::check::eventually;
use crate::cluster::{Cluster, install_images, this_k3s};

/// The nodes, in the order of their homes. The first is the master.
pub const NODES: [&str; 3] = ["mars", "venus", "pluto"];

/// Creates the networks of the homes.
pub fn homes(lab: &Lab) -> [Lan; 3] {
    lab.serve_dns_roots();
    [1, 2, 3].map(|number| {
        let mut lan = Lan::new(lab, number, "192.168.1");
        lan.open_ipv6();
        lan.enable_upnp(lab);
        lan
    })
}

/// The options that the commands get, besides `--yes`, their directories and the path of k3s.
#[derive(Default)]
pub struct Options<'a> {
    pub create: &'a [&'a str],
    pub join: &'a [&'a str],
}

/// Adds a node in each home to an empty cluster, and starts it.
pub fn create_and_join(
    cluster: &mut Cluster,
    homes: &[Lan; 3],
    options: &Options<'_>,
) -> Result<()> {
    let k3s = format!("--k3s={}", this_k3s().display());
    let k3s = [k3s.as_str()];
    let Cluster { lab, nodes, .. } = cluster;
    for (lan, name) in homes.iter().zip(NODES) {
        let machine = lan.machine(lab, 2, Families::Both);
        let outcome = if let Some(master) = nodes.first() {
            let token = eventually(|| {
                let outcome = master.run(&["invite", name]);
                ensure!(outcome.code == 0, outcome.text);
                Ok(outcome.token())
            })?;
            machine.join(&token, &[&k3s, options.join].concat())
        } else {
            machine.create(name, &[&k3s, options.create].concat())
        };
        ensure!(outcome.code == 0, outcome.text);
        println!("{}", outcome.text);
        install_images(&machine.node(name));
        nodes.push(machine.start(name));
    }
    Ok(())
}

//! With the config from `join`, Gitea's pod reaches the Internet, but not its home's router.

use std::net::{SocketAddr, TcpListener};

use anyhow::{Context, Result, ensure};
use hepto_tests::enter;

use super::world::{World, wait};
use crate::onboarding::NODES;

const PORT: u16 = 8088;

pub fn run(world: &mut World) -> Result<()> {
    let node = world.gitea.primary("data")?;
    let home = NODES.iter().position(|name| *name == node);
    let home = home.context("Gitea is in an unknown home")?;
    let lan = &world.lans[home];
    let _listeners = [lan.router(), world.gitea.cluster.lab.internet.space()]
        .map(|space| enter(space, || TcpListener::bind(("::", PORT))));
    let number = home + 1;
    let provider = [
        format!("11.0.{number}.1"),
        format!("2001:db8:ff{number}::1"),
    ];
    let router = [
        "192.168.1.254".to_owned(),
        lan.public_ipv4(),
        format!("2001:db8:{number}::ffff"),
    ];
    for address in &provider {
        wait_until_reachable(world, address)?;
    }
    for address in &router {
        ensure!(!is_reachable(world, address)?, "the pod reaches {address}");
    }

    let node = world.node(&node);
    let exceptions = format!("lan_access = {router:?}");
    node.edit_config("lan_access = false", &exceptions);
    world.command(node, "hepto-node reload --wait")?;
    for address in &router {
        wait_until_reachable(world, address)?;
    }
    node.edit_config(&exceptions, "lan_access = false");
    world.command(node, "hepto-node reload --wait")?;
    Ok(())
}

fn wait_until_reachable(world: &World, address: &str) -> Result<()> {
    wait(&format!("the pod reaches {address}"), || {
        ensure!(is_reachable(world, address)?, "it does not");
        Ok(())
    })
}

fn is_reachable(world: &World, address: &str) -> Result<bool> {
    let target = SocketAddr::new(address.parse()?, PORT);
    match world.gitea.kubectl(&format!(
        "exec deployment/gitea -- /pod silent tcp {target}"
    )) {
        Ok(_) => Ok(false),
        Err(error) if error.to_string().contains("answers by tcp") => Ok(true),
        Err(error) => Err(error),
    }
}

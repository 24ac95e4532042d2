//! The master is stolen, and keeps running. Another home replaces it, with new keys.

use std::process::Command;
use std::{fs, mem, thread};

use anyhow::{Context, Error, Result, anyhow, ensure};
use hepto_tests::{Node, RepositoryCopy, stdout};

use super::site;
use super::world::{NAMESPACE, World, printed_command, wait};
use crate::cluster::install_images;
use crate::gitea::{DATABASE, FILES};
use crate::node::{self, data_dir, operator_key, wait_for_master_snapshot_copies};
use crate::objects::kubectl;
use crate::terminal;

const CREATE_TOKEN: &str = r#"hepto-node kubectl apply -f - <<END
{ "apiVersion": "v1", "kind": "Secret", "type": "kubernetes.io/service-account-token",
  "metadata": { "name": "deploy", "annotations": { "kubernetes.io/service-account.name": "default" } } }
END"#;

pub fn run(world: &mut World) -> Result<()> {
    let name = world.master().name().to_owned();
    // Gitea's home confirms; the third one hosts the new master.
    let host = if name == "pluto" { "mars" } else { "pluto" };
    site::deploy_on_master(world)?;
    terminal::run(world.master(), CREATE_TOKEN)?;
    world
        .gitea
        .kubectl("create secret generic mail --from-literal=password=stolen")?;
    world.gitea.wait_for_backups(&[FILES, DATABASE])?;
    terminal::run(
        world.master(),
        &format!("hepto-node volume backup {NAMESPACE} --name before-theft"),
    )?;
    let old_token = wait("the token exists", || token(world.master()))?;
    let old_password = repository(world, host)?.password().to_owned();
    for master in [world.node(host), world.master()] {
        if data_dir(master).join("server/db").exists() {
            terminal::run(master, "hepto-node master snapshot now")?;
        }
    }
    wait_for_master_snapshot_copies(world.master()).map_err(Error::msg)?;
    world.begin_event();

    let agent = world.node(host);
    let master = agent.sibling(&name);
    let [takeover, _] = hepto_tests::guide::blocks("recover/rebuild.md#replace-the-master");
    let takeover = format!("{takeover} --stolen {name}");
    let output = thread::scope(|scope| {
        let command = scope.spawn(|| world.command(agent, &takeover));
        wait("the master is restored", || {
            ensure!(
                data_dir(&master).exists() || command.is_finished(),
                "not yet"
            );
            Ok(())
        })?;
        if data_dir(&master).exists() {
            install_images(&master);
        }
        command
            .join()
            .map_err(|_| anyhow!("the command panicked"))?
    })?;
    ensure!(
        output.contains(&format!("{NAMESPACE}/mail")) && !output.contains("W-NEW-KEYS-OBJECT"),
        "{output}"
    );
    let mut stolen = mem::replace(world.node_mut(&name), master);
    world.connect_client()?;
    world.command(
        world.node("venus"),
        &printed_command(&output, "master trust")?,
    )?;
    world.command(
        world.node(host),
        &printed_command(&output, "master takeover")?,
    )?;
    world.wait_until_healthy()?;

    let checks = [
        check_access(world, &stolen, &old_token),
        check_data(world, host, &old_password),
        site::check(world),
    ];
    if stolen.is_started() {
        node::stop(&mut stolen).map_err(Error::msg)?;
    }
    if stolen.status().is_ok() {
        stolen.run(&["stop"]).success();
    }
    println!("{checks:?}");
    checks.into_iter().collect()
}

fn token(master: &Node) -> Result<String> {
    let token = kubectl(
        master,
        "get secret deploy --output=go-template={{.data.token|base64decode}}",
    );
    Ok(token.map_err(Error::msg)?.trim().to_owned())
}

fn repository(world: &World, node: &str) -> Result<RepositoryCopy> {
    let node = world.node(node);
    let status = world.gitea.volume_status(FILES)?;
    let path = node
        .backup_directory()
        .join(status["id"].as_str().context("no ID")?);
    Ok(RepositoryCopy::new(
        &path,
        &node.spec.storage,
        &operator_key(),
    ))
}

/// The requests come from the new master's own network, where the mesh cannot be what refuses them.
fn check_access(world: &World, stolen: &Node, old_token: &str) -> Result<()> {
    let master = world.master();
    let file = |node: &Node, name: &str| {
        data_dir(node)
            .join("server")
            .join(name)
            .display()
            .to_string()
    };
    let is_accepted = |path: &str, credentials: &[&str]| -> Result<bool> {
        let mut curl = Command::new("curl");
        curl.args([
            "--fail",
            "--noproxy",
            "*",
            "--cacert",
            &file(master, "tls/server-ca.crt"),
        ]);
        curl.args(credentials)
            .arg(format!("https://127.0.0.1:6443{path}"));
        Ok(master.space().run(|| stdout(&mut curl))?.is_ok())
    };
    let new_token = wait("the token is replaced", || token(master))?;
    for (node, bearer, expected) in [
        (master, new_token.as_str(), true),
        (stolen, old_token, false),
    ] {
        let basic = |name: &str| -> Result<String> {
            let text = fs::read_to_string(file(node, name))?;
            Ok(text
                .trim()
                .split_once("::")
                .context("no credentials")?
                .1
                .to_owned())
        };
        let results = [
            is_accepted(
                "/api",
                &[
                    "--cert",
                    &file(node, "tls/client-admin.crt"),
                    "--key",
                    &file(node, "tls/client-admin.key"),
                ],
            )?,
            is_accepted("/api", &["--oauth2-bearer", bearer])?,
            is_accepted("/v1-k3s/encrypt/status", &["--user", &basic("token")?])?,
            is_accepted("/v1-k3s/config", &["--user", &basic("agent-token")?])?,
        ];
        ensure!(results == [expected; 4], "{results:?}, expected {expected}");
    }
    let objects =
        kubectl(master, "get configmaps --all-namespaces --output=json").map_err(Error::msg)?;
    for name in ["server-ca", "client-ca", "request-header-ca"] {
        let certificate = fs::read_to_string(file(stolen, &format!("tls/{name}.crt")))?;
        let signature = certificate.lines().nth_back(2).context("no certificate")?;
        ensure!(
            !objects.contains(signature),
            "a ConfigMap has the old {name}"
        );
    }
    wait("the stolen master is alone", || {
        let peers = stolen.peers().map_err(Error::msg)?;
        ensure!(
            peers.iter().all(|peer| peer["session"] == false),
            "{peers:?}"
        );
        Ok(())
    })
}

fn check_data(world: &World, host: &str, old_password: &str) -> Result<()> {
    let lost = world.client.take_lost_writes()?;
    ensure!(
        lost.is_empty(),
        "a surviving home has lost the writes {lost:?}"
    );
    ensure!(
        world.gitea.get("secret mail")?["data"]["password"] == "c3RvbGVu",
        "the Secret has changed"
    );
    terminal::run(
        world.master(),
        &format!("hepto-node volume backup {NAMESPACE}"),
    )?;
    terminal::run(
        world.master(),
        &format!(
            "hepto-node volume export {NAMESPACE}/{FILES} --snapshot before-theft | tar t | grep -c first.git"
        ),
    )?;
    let copy = repository(world, host)?;
    ensure!(copy.password() != old_password, "the password is unchanged");
    copy.check().map_err(Error::msg)
}

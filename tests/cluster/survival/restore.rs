//! Restores after an administrator's mistakes.

use std::time::Instant;

use anyhow::{Result, ensure};
use hepto_tests::{guide, parameter, shell};

use super::application::{Application, CTR};
use crate::check::{eventually, seconds_since};
use crate::cluster::Cluster;
use crate::terminal;

/// At this rate, 1 GB takes over 6 minutes to reach another home.
const LINK_MEGABITS: u32 = 20;

pub fn first_backup(application: &Application<'_>) -> Result<String> {
    application.back_up()?;
    let images = application.pod_fields("spec.containers[*].image")?;
    Ok(images.into_iter().collect::<Vec<_>>().join(", "))
}

pub fn deleted_namespace(application: &Application<'_>) -> Result<String> {
    let megabytes: u64 = parameter("total-mb", 1000);
    let in_files = |script: &str| {
        let (node, directory) = application.locate(application.kind.claims[0])?;
        terminal::run(
            application.cluster.node(&node),
            &format!("cd {directory:?}; {script}"),
        )
    };
    in_files(&format!(
        "mkdir -p media; head -c {megabytes}MB /dev/urandom | split -b 1MB - media/; cksum media/* >~/media.sums"
    ))?;
    let saved = application.save()?;
    application.delete_namespace()?;
    let took = with_slow_links(application.cluster, || {
        let restore = guide::block("backups/restore.md#bring-back-a-deleted-namespace");
        let start = Instant::now();
        application.try_guide(&restore)?.require(0, &[])?;
        anyhow::Ok(seconds_since(start))
    })?;
    application.check(&saved)?;
    in_files("cksum media/* | cmp - ~/media.sums; rm -r media")?;
    application.script("upgrade")?;
    application.save()?;
    Ok(format!(
        "{took} for {megabytes} MB, with links of {LINK_MEGABITS} Mbit/s"
    ))
}

/// The namespace's label is restored first, so the admission policy sees the restored Service.
pub fn delegated_namespace(application: &Application<'_>) -> Result<String> {
    let namespace = application.kind.namespace;
    let master = application.cluster.master();
    let create_node_port =
        |name| application.kubectl(&format!("create service nodeport {name} --tcp=80"));
    create_node_port("old")?;
    let gateway = format!("{}=192.0.2.1:51820", master.name());
    terminal::run(
        master,
        &format!(
            "hepto-node admin add bob --namespace {namespace} --gateway {gateway} --output ~/bob"
        ),
    )?;
    let saved = application.save()?;
    application.delete_namespace()?;
    let took = timed_restore(application, "--yes")?;
    application.check(&saved)?;
    application.kubectl("get service/old rolebinding/hepto-delegate")?;
    let refusal = create_node_port("new")
        .err()
        .map(|error| format!("{error:#}"));
    ensure!(
        refusal
            .as_ref()
            .is_some_and(|error| error.contains("delegated namespace")),
        "a new node port is not refused: {refusal:?}"
    );
    terminal::run(master, "hepto-node admin remove bob")?;
    application.kubectl("delete service old")?;
    application.kubectl(&format!(
        "label namespace {namespace} hepto-node/delegated-"
    ))?;
    Ok(took)
}

fn with_slow_links<T>(cluster: &Cluster, body: impl FnOnce() -> T) -> T {
    let set_qdisc = |qdisc: &str| {
        for node in &cluster.nodes {
            let link = node.home().bridge_port();
            shell(
                cluster.lab.internet.space(),
                &format!("tc qdisc replace dev {link} root {qdisc}"),
            );
        }
    };
    set_qdisc(&format!(
        "tbf rate {LINK_MEGABITS}mbit burst 32k latency 100ms"
    ));
    let result = body();
    set_qdisc("pfifo");
    result
}

pub fn uninstalled(application: &Application<'_>) -> Result<String> {
    let saved = application.save()?;
    // A claim that outlives the release must return to the same instant as the others.
    application.write()?;
    application.script("uninstall")?;
    let took = timed_restore(application, "--yes")?;
    application.check(&saved)?;
    application.script("upgrade")?;
    Ok(took)
}

pub fn failed_upgrade(application: &Application<'_>) -> Result<String> {
    let saved = application.save()?;
    let name = application.kind.name;
    let image = application.kubectl(&format!(
        "get deployment/{name} --output=jsonpath={{..containers[0].image}}"
    ))?;
    let next = format!("hepto.test/{name}:next");
    let (image, _) = application.resolve_image(&image)?;
    let tag = format!("{CTR} images tag --force {image} {next}");
    terminal::run(application.primary()?, &tag)?;
    application.script(&format!("bad_upgrade {next}"))?;
    eventually(|| {
        let pods = application.kubectl("get pods")?;
        ensure!(pods.contains("CrashLoopBackOff"), "no pod crashes:\n{pods}");
        Ok(())
    })?;
    let took = timed_restore(application, "--objects --yes")?;
    application.check(&saved)?;
    application.script("upgrade")?;
    Ok(took)
}

fn timed_restore(application: &Application<'_>, options: &str) -> Result<String> {
    let start = Instant::now();
    application.volume("restore", options)?;
    Ok(seconds_since(start))
}

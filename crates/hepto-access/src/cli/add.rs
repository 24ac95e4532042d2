//! `hepto-node admin add`.

use std::fs;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use crate::command::caller;
use crate::list::{Grant, Record, Scope, token_digest};
use crate::{namespace, profile};
use anyhow::{bail, ensure};
use base64::prelude::{BASE64_STANDARD, Engine};
use clap::Args;
use hepto_base::Timestamp;
use hepto_base::name::NodeName;
use hepto_base::units::parse_duration;
use hepto_config::secret_file::SystemRandom;
use hepto_control::node_selection::{self, Target};
use hepto_control::terminal::{create_private_file, print};
use hepto_diagnostic::diagnostic;
use hepto_mesh::identity::Identity;
use hepto_status::format::rfc3339;
use rand_core::Rng;

use super::gateways;
use super::session::Session;
use crate::cli::remote::Remote;

const MAX_LIFETIME: Duration = Duration::from_hours(10 * 366 * 24);

/// Arguments of `admin add`.
#[derive(Debug, Args)]
pub struct AddArgs {
    /// The name of the person or computer
    #[arg(value_parser = label)]
    name: String,
    /// Limit the access to this namespace, and forbid privileged pods there; repeatable
    #[arg(long, value_parser = label)]
    namespace: Vec<String>,
    /// Allow only `volume pull`, which reads encrypted backups
    #[arg(long, conflicts_with = "namespace")]
    backups_only: bool,
    /// The time until the access expires
    #[arg(long = "for", value_name = "DURATION", default_value = "1y", value_parser = lifetime)]
    lifetime: Duration,
    /// The administrator's key from `wg pubkey`, so that the private key stays on their computer
    #[arg(long, value_name = "KEY", value_parser = public_key)]
    public_key: Option<[u8; 32]>,
    /// Use this node and its public mesh port instead of the anchors; repeatable
    #[arg(long, value_name = "NODE=HOST:PORT", value_parser = named_endpoint)]
    gateway: Vec<(String, String)>,
    /// Write the files into this new directory instead of printing them
    #[arg(long, short, value_name = "DIR")]
    output: Option<PathBuf>,
    #[command(flatten)]
    target: Target,
}

fn label(text: &str) -> Result<String, &'static str> {
    let name = text.parse::<NodeName>().map(String::from);
    name.map_err(
        |_| "use at most 63 lowercase letters, digits and inner hyphens, with at least one letter",
    )
}

fn lifetime(text: &str) -> anyhow::Result<Duration> {
    let lifetime = parse_duration(text)?;
    ensure!(
        (1..=MAX_LIFETIME.as_secs()).contains(&lifetime.as_secs()),
        "use 1s to 10y"
    );
    Ok(lifetime)
}

fn public_key(text: &str) -> Result<[u8; 32], &'static str> {
    let bytes = BASE64_STANDARD.decode(text).unwrap_or_default();
    bytes
        .try_into()
        .map_err(|_| "use the output of `wg pubkey`")
}

fn named_endpoint(text: &str) -> Result<(String, String), &'static str> {
    let (node, endpoint) = text.split_once('=').unwrap_or_default();
    let (host, port) = endpoint.rsplit_once(':').unwrap_or_default();
    let is_name = host.split('.').all(|part| {
        !part.is_empty()
            && part
                .bytes()
                .all(|byte| byte.is_ascii_alphanumeric() || byte == b'-')
    }) && port.parse::<u16>().is_ok();
    if !is_name && endpoint.parse::<SocketAddr>().is_err() {
        return Err("write it like grumpy=grumpy.example.org:51820");
    }
    Ok((node.into(), endpoint.into()))
}

/// Adds an administrator, on this master or through `remote`, and outputs the files here.
pub fn add(args: &AddArgs, remote: Option<&Remote>) -> anyhow::Result<ExitCode> {
    let render = || {
        let Some(remote) = remote else {
            return create(args);
        };
        let mut text = Vec::new();
        remote.run(&mut text)?;
        Ok(String::from_utf8(text)?)
    };
    let directory = match &args.output {
        Some(directory) if caller().is_none() => directory,
        _ => {
            print(render()?.as_bytes())?;
            return Ok(ExitCode::SUCCESS);
        }
    };
    let write_error = |error| diagnostic!(E_ADMIN_FILE::write, path = directory.display(), error);
    fs::create_dir(directory).map_err(write_error)?;
    let text = render().inspect_err(|_| drop(fs::remove_dir(directory)))?;
    for (name, contents) in profile::files(&text) {
        let path = directory.join(name);
        create_private_file(&path, contents.as_bytes()).map_err(write_error)?;
        eprintln!("wrote {}", path.display());
    }
    Ok(ExitCode::SUCCESS)
}

/// Publishes the grant, and returns the rendered files.
fn create(args: &AddArgs) -> anyhow::Result<String> {
    let mut session = Session::open(&args.target)?;
    let is_taken =
        |other: &&Grant| other.name == args.name || Some(other.public_key) == args.public_key;
    if let Some(other) = session.list.grants().find(is_taken) {
        bail!(diagnostic!(E_ADMIN_COMMAND::exists, name = other.name));
    }
    ensure!(session.has_quorum(), diagnostic!(E_ADMIN_QUORUM::add));
    let gateways = gateways::select(&session, args.gateway.clone())?;
    let keys = Identity::generate(&mut SystemRandom);
    let mut secret = [0; 32];
    SystemRandom.fill_bytes(&mut secret);
    let token = format!("hepto-admin-{}", hex::encode(secret));
    let now = Timestamp::now();
    let grant = Grant {
        id: SystemRandom.next_u64(),
        name: args.name.clone(),
        scope: prepare_scope(&session, args)?,
        public_key: args.public_key.unwrap_or(keys.wireguard_public()),
        token_digest: token_digest(&token),
        gateways: gateways
            .iter()
            .map(|gateway| gateway.node.clone())
            .collect(),
        added_by: caller().unwrap_or(format!("root@{}", session.run.node)),
        added_at: now,
        expires_at: now + args.lifetime,
    };
    session.insert(&Record::Grant(grant.clone()));
    ensure!(
        !session.list.is_oversized(),
        diagnostic!(E_ADMIN_COMMAND::full)
    );
    session.publish(Some(grant.id))?;
    ensure!(session.has_quorum(), diagnostic!(E_ADMIN_QUORUM::add));
    let name = &grant.name;
    let expiry = rfc3339(grant.expires_at);
    eprintln!("{name} has access until {expiry}. The files are secret, and cannot be shown again.");
    let private_key = args.public_key.is_none().then(|| keys.wireguard_private());
    let cluster = &session.run.cluster;
    Ok(
        profile::tunnels(cluster, &grant, &gateways, private_key.as_deref())
            + &profile::kubeconfig(cluster, &grant, &gateways, &session.authority, &token),
    )
}

fn prepare_scope(session: &Session, args: &AddArgs) -> anyhow::Result<Scope> {
    let namespaces = match &args.namespace[..] {
        [] if args.backups_only => return Ok(Scope::Backups),
        [] => return Ok(Scope::Cluster),
        names => names.to_vec(),
    };
    let api = hepto_k3s::api_target::last_started(&session.config.node_directory());
    let api =
        api.ok_or_else(|| diagnostic!(E_KUBECTL_NO_K3S::not_started, name = session.run.node))?;
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    node_selection::network_entry(&session.run)?.run(move || {
        for name in &namespaces {
            runtime.block_on(namespace::delegate(&api, name))?;
        }
        Ok(Scope::Namespaces(namespaces))
    })?
}

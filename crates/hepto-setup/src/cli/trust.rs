//! `hepto-node master trust`: an owner's confirmation of `master takeover --new-keys`.

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::Args;
use hepto_config::paths::RunDirectory;
use hepto_config::secret_file::quote;
use hepto_control::terminal::{expect_root, print};
use hepto_control::{node_selection, state};
use hepto_diagnostic::{Diagnostic, Exit, diagnostic};
use hepto_membership::join_token::base62;
use hepto_mesh::identity::fingerprint;
use hepto_mesh::trust_token::{TokenError, TrustToken};
use hepto_status::StatusClient;

use super::opt_in;
use super::storage_steps::{self, Confirmation};
use crate::local_nodes::known_configs;
use crate::systemd::{self, CONFIG_DIR, systemctl};
use crate::takeover::survivor::{self, Survivor};

const MASTER_TIMEOUT: Duration = Duration::from_secs(90);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Arguments of `master trust`.
#[derive(Debug, Args)]
pub struct TrustArgs {
    /// What the takeover has printed for this node; without it, print how to get one
    pub token: Option<String>,
    /// The node's config file, if the node is stopped and the file is not in /etc/hepto
    #[arg(long, short, value_name = "FILE")]
    pub config: Option<PathBuf>,
    #[command(flatten)]
    confirmation: Confirmation,
}

/// Moves a node to the new master and its keys.
pub fn run(args: TrustArgs) -> anyhow::Result<ExitCode> {
    expect_root(diagnostic!(E_TRUST_ROOT))?;
    let configs: Vec<_> = match args.config {
        Some(config) => vec![config],
        None => known_configs(Path::new(CONFIG_DIR)).into_iter().collect(),
    };
    let Some(text) = args.token else {
        anyhow::ensure!(
            !configs.is_empty(),
            diagnostic!(E_TRUST_NODE::config, node = "a node")
        );
        for config in configs {
            let option = add_node_option(&Survivor::open(&config)?);
            print(
                format!(
                    "To get a token, the administrator runs the takeover again with: {option}\n"
                )
                .as_bytes(),
            )?;
        }
        return Ok(ExitCode::SUCCESS);
    };
    let (name, encoded) = text.trim().rsplit_once('.').ok_or_else(malformed)?;
    let config = configs.iter().find(|path| {
        let names = hepto_config::read_table(path)
            .ok()
            .and_then(|table| survivor::names(&table));
        names.is_some_and(|(cluster, node)| format!("{cluster}.{node}") == name)
    });
    let survivor =
        Survivor::open(config.ok_or_else(|| diagnostic!(E_TRUST_NODE::config, node = name))?)?;
    let token = open(encoded, &survivor)?;
    if let Some(code) = args.confirmation.review(&plan(&survivor, &token)?)? {
        return Ok(code);
    }
    let run = switch(&survivor, &token)?;
    let node = &run.node;
    let master = &token.master;
    eprintln!("Waiting for {master}.");
    let start = Instant::now();
    while !connected_peers(&run).contains(&master.to_string()) {
        if start.elapsed() > MASTER_TIMEOUT {
            eprintln!("warning: {}", diagnostic!(W_TRUST_UNREACHED, node, master));
            return Ok(Exit::NotReady.into());
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    print(
        format!("{node} has the new keys, and reaches {master}. Tell the administrator.\n")
            .as_bytes(),
    )?;
    Ok(ExitCode::SUCCESS)
}

/// Returns the peers with which a node has a session.
pub(super) fn connected_peers(run: &RunDirectory) -> Vec<String> {
    let peers = node_selection::connect(run)
        .ok()
        .and_then(|mut client| client.peers().ok());
    peers
        .into_iter()
        .flatten()
        .filter(|peer| peer.session)
        .map(|peer| peer.name)
        .collect()
}

fn malformed() -> Diagnostic {
    diagnostic!(E_TRUST_TOKEN::malformed).with_exit(Exit::Usage)
}

fn add_node_option(survivor: &Survivor) -> String {
    let key = base62::encode(&survivor.identity.wireguard_public());
    format!("--add-node {}={key}", survivor.files.node)
}

fn open(encoded: &str, survivor: &Survivor) -> Result<TrustToken, Diagnostic> {
    let bytes = base62::decode(encoded);
    let files = &survivor.files;
    TrustToken::open(
        &bytes,
        &files.cluster,
        &survivor.identity,
        survivor.operator(),
    )
    .map_err(|error| match error {
        TokenError::Malformed => malformed(),
        TokenError::OtherRecipient => diagnostic!(
            E_TRUST_TOKEN::other_node,
            node = files.node,
            option = add_node_option(survivor)
        ),
        TokenError::OtherSigner => diagnostic!(E_TRUST_TOKEN::signer),
    })
}

fn plan(survivor: &Survivor, token: &TrustToken) -> anyhow::Result<Vec<String>> {
    let node = &survivor.files.node;
    if survivor.has_accepted(token)? {
        return Ok(vec![format!(
            "Start {node} unless it runs. It has these keys already."
        )]);
    }
    let mut steps = vec![
        format!(
            "Trust a new master, {}, with the identity {}.\n    \
             Call your administrator and compare it: the thief could send such a command too.",
            token.master,
            fingerprint(&token.identity)
        ),
        format!(
            "Replace the cluster's keys and anchors in {}.",
            survivor.files.config.display()
        ),
        format!("Restart {node} and its pods. Its volumes and backups stay."),
    ];
    if survivor.is_master() {
        steps.push(format!(
            "Turn {node} into an agent, and move its copy of the datastore aside."
        ));
    }
    Ok(steps)
}

/// Restarts the node with the token's keys. If it has them already, this only starts it.
pub(super) fn switch(survivor: &Survivor, token: &TrustToken) -> anyhow::Result<RunDirectory> {
    let node = &survivor.files.node;
    let path = &survivor.files.config;
    let run = RunDirectory::new(survivor.files.cluster.as_str(), node.as_str());
    let _others = storage_steps::lock_out_others(&survivor.directory)?;
    if !survivor.has_accepted(token)? {
        eprintln!("Stopping {node}.");
        storage_steps::stop(path, &run, &survivor.directory)?;
        let _lock = state::lock(&survivor.directory)?;
        eprintln!("Replacing the keys of {node}.");
        let replaced = survivor
            .prepare(token)
            .and_then(|text| Ok(opt_in::replace(path, &text)?));
        replaced.map_err(|error| diagnostic!(E_TRUST_WRITE, node, error, path = quote(path)))?;
    }
    if let Some(unit) = &systemd::unit(path) {
        // Owners disable it after the theft.
        systemctl(&["enable", unit]).map_err(|error| diagnostic!(E_SETUP_START, unit, error))?;
    }
    let config = storage_steps::validate(path, &hepto_config::read_text(path)?, node.as_str())?;
    storage_steps::start(&config)?;
    Ok(run)
}

//! `hepto-node invite`: makes the join token for a new machine.

mod reachability;

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use clap::Args;
use hepto_base::name::NodeName;
use hepto_base::units::parse_duration;
use hepto_base::{Timestamp, table};
use hepto_config::paths::RunDirectory;
use hepto_config::secret_file::{self, SystemRandom};
use hepto_config::{ClusterSecret, Config};
use hepto_control::node_selection::{self, Target};
use hepto_control::terminal::print;
use hepto_diagnostic::{Diagnostic, Exit, diagnostic};
use hepto_mesh::invitation::Secret;
use hepto_mesh::key_derivation::{AgentKey, ClusterKey};
use hepto_mesh::revoke_accept_lock;
use hepto_mesh::sealed_keys::Keys;
use hepto_status::StatusClient;
use hepto_status::format::duration;

use super::decision::{print_signing_request, report_enforcement};
use super::keys;
use crate::join_token::{Format, InheritedSettings, JoinToken};
use crate::requests::MembershipState;
use crate::{operator, replaced_key_check};

/// 2025-01-01, which is before the first release. An earlier time means that the clock is not set.
const EARLIEST_PLAUSIBLE_TIME: Timestamp = Timestamp(1_735_689_600);

/// The arguments of `invite`.
#[derive(Debug, Args)]
pub struct InviteArgs {
    /// The name that the new node will have
    #[arg(value_parser = keys::name::<NodeName>, required_unless_present_any = ["list", "withdraw"])]
    pub name: Option<NodeName>,
    /// How long the invitation holds, as 2h or 7d
    #[arg(long = "for", value_name = "TIME", default_value = "24h", value_parser = at_least_a_minute)]
    pub limit: Duration,
    /// Allow the name of a running node, to send it the agent key that it lacks
    #[arg(long, requires = "name")]
    pub rejoin: bool,
    /// Print the longer token format, for a machine whose hepto-node reports E-JOIN-LINE-LATER
    #[arg(long, requires = "name")]
    pub legacy_token: bool,
    /// List the invitations that nobody has used
    #[arg(long, conflicts_with_all = ["name", "withdraw"])]
    pub list: bool,
    /// Take back the invitation for this name
    #[arg(long, value_name = "NAME", conflicts_with = "name", value_parser = keys::name::<NodeName>)]
    pub withdraw: Option<NodeName>,
    /// The file with the operator's key, where the config has `cluster.operator`; `-` reads it from standard input
    #[arg(long, value_name = "FILE")]
    pub key: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) target: Target,
}

/// Prints an invitation, lists them, or takes one back.
pub fn run(args: InviteArgs) -> anyhow::Result<ExitCode> {
    let node = node_selection::resolve_master(&args.target)?;
    let mut client = node_selection::connect(&node)?;
    let membership = operator::query_membership(&mut client)?;
    if args.list {
        print(list(&membership).as_bytes())?;
        return Ok(ExitCode::SUCCESS);
    }
    let signer = operator::signer(&membership, &node, args.key.as_deref())?;
    let facts = &membership.facts;
    let sequence = signer.next_sequence(&membership.facts);
    let Some(name) = args.name else {
        let name = &args.withdraw.expect("clap requires a name or --withdraw");
        if !membership.list.is_invited(name) {
            bail!(diagnostic!(E_INVITE_NONE, name));
        }
        let withdrawn = revoke_accept_lock::withdraw(sequence, name);
        match operator::sign_and_submit(&mut client, &signer, facts, withdrawn)? {
            None => report_enforcement(
                &mut client,
                &format!("the invitation for {name} is withdrawn"),
                None,
            )?,
            Some(text) => print_signing_request(&text)?,
        }
        return Ok(ExitCode::SUCCESS);
    };
    let (config, settings) = running_config(&node)?;
    replaced_key_check::check(&config)?;
    if !args.rejoin {
        expect_free(&membership, &name)?;
    }
    if config.cluster.masters.contains(&name) {
        bail!(diagnostic!(E_INVITE_MASTER, name).with_exit(Exit::Usage));
    }
    let until = expiry(Timestamp::now(), args.limit)?;
    let token = JoinToken {
        cluster: facts.cluster.clone(),
        node: name,
        secret: Secret::generate(&mut SystemRandom),
        signer: signer.digest().to_vec(),
        members: membership.addresses.clone(),
        settings,
    };
    let format = match args.legacy_token {
        true => Format::V1,
        false => Format::V2,
    };
    let text = token.encode(format);
    let text =
        text.context("the cluster's settings do not fit in a join token: use fewer anchors")?;
    let status = client.status()?;
    let order = revoke_accept_lock::invite(
        facts,
        sequence,
        &token.node,
        &token.secret,
        &cluster_keys(&config),
        until,
    );
    let order = order.map_err(operator::decision_error)?;
    if let Some(text) = operator::sign_and_submit(&mut client, &signer, facts, order)? {
        print_signing_request(&text)?;
    }
    eprintln!(
        "Run this on the new machine, as root, with hepto-node installed. It works once, for {}, and whoever uses it first joins. On a shared machine, or if the command is wrapped, run hepto-node join alone and paste the token at its prompt:",
        duration(args.limit)
    );
    print(format!("hepto-node join {text}\n").as_bytes())?;
    for warning in reachability::warnings(&token, &config, &status) {
        eprintln!("warning: {warning}");
    }
    Ok(ExitCode::SUCCESS)
}

/// The end of an invitation. Other members compare it with their own clocks.
fn expiry(now: Timestamp, validity: Duration) -> Result<Timestamp, Diagnostic> {
    if now < EARLIEST_PLAUSIBLE_TIME {
        return Err(diagnostic!(E_INVITE_CLOCK, time = now));
    }
    // A statement stores whole minutes, and would round down.
    let end = now.0.saturating_add(validity.as_secs());
    Ok(Timestamp(end.checked_next_multiple_of(60).unwrap_or(end)))
}

fn at_least_a_minute(text: &str) -> anyhow::Result<Duration> {
    let time = parse_duration(text)?;
    ensure!(
        time >= Duration::from_secs(60),
        "an invitation holds for a minute at least"
    );
    Ok(time)
}

fn list(membership: &MembershipState) -> String {
    let invited = &membership.list.invited;
    if invited.is_empty() {
        return "nobody is invited\n".to_owned();
    }
    let now = Timestamp::now();
    let rows = invited.iter().map(|node| {
        let left = duration(node.until.duration_since(now));
        [node.name.clone(), format!("{left} more")]
    });
    table(&["node", "holds for"], rows)
}

/// Refuses a name that an invitation cannot give.
fn expect_free(membership: &MembershipState, name: &NodeName) -> Result<(), Diagnostic> {
    let mut nodes = membership.list.nodes.iter();
    let Some(node) = nodes.find(|node| node.name == name.as_str()) else {
        return Ok(());
    };
    if node.is_reachable() {
        return Err(diagnostic!(E_INVITE_TAKEN, name));
    }
    eprintln!("{name} is known, and not reached: the new machine takes its place");
    Ok(())
}

/// What the running node was started with: the keys, and what all nodes have alike.
fn running_config(node: &RunDirectory) -> Result<(Config, InheritedSettings), Diagnostic> {
    let (config, mut table) = node_selection::running_config(node)
        .map_err(|error| diagnostic!(E_INVITE_CONFIG::invalid, error).with_exit(Exit::BadConfig))?;
    hepto_config::master_state::apply_to_table(&mut table);
    let mut settings = InheritedSettings::of(&table);
    if let Some(version) = hepto_rollout::follower::version_override(&config) {
        settings.set("k3s.version", version.to_string());
        settings.remove("k3s.sha256");
    }
    Ok((config, settings))
}

/// The keys for a new node: never the cluster key.
fn cluster_keys(config: &Config) -> Keys {
    let agent = match config.k3s.as_ref().map(|k3s| &k3s.secret) {
        Some(ClusterSecret::Master(key)) => Some(key.agent(&config.cluster.name)),
        Some(ClusterSecret::Agent(key)) => Some(key.clone()),
        None => unused_agent_key(config),
    };
    Keys {
        overlay: config.cluster.overlay_key.clone(),
        agent,
    }
}

/// The agent key of a node on which k3s is disabled. The new node needs it once k3s is enabled.
fn unused_agent_key(config: &Config) -> Option<AgentKey> {
    let files = &config.cluster.key_files;
    let read = |path: &Option<PathBuf>| secret_file::read(path.as_ref()?).ok();
    if let Some(text) = read(&files.cluster) {
        return Some(text.parse::<ClusterKey>().ok()?.agent(&config.cluster.name));
    }
    let key: AgentKey = read(&files.agent)?.parse().ok()?;
    key.is_derived().then_some(key)
}

#[cfg(test)]
mod tests {
    use hepto_diagnostic::Code;

    use super::*;

    #[test]
    fn unset_clock_is_refused() {
        let day = Duration::from_secs(86_400);
        let error = expiry(Timestamp(120), day).expect_err("the year 1970");
        assert_eq!(error.code(), Code::E_INVITE_CLOCK);
        assert_eq!(
            expiry(Timestamp(1_799_999_941), day).ok(),
            Some(Timestamp(1_800_086_400))
        );
    }
}

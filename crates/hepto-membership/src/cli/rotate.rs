//! `hepto-node keys rotate`: distributes a new overlay key to all members.

use std::process::ExitCode;
use std::time::Duration;

use anyhow::ensure;
use clap::Args;
use hepto_base::name::NodeName;
use hepto_base::units::parse_duration;
use hepto_config::secret_file::SystemRandom;
use hepto_diagnostic::Diagnostic;
use hepto_mesh::rotation;
use hepto_status::format::duration;

use super::decision::{Decision, DecisionArgs, run_decision};
use crate::requests::MembershipState;

/// Arguments of `keys rotate`.
#[derive(Debug, Args)]
pub struct RotateArgs {
    /// Grace period in which offline nodes can still reconnect with the old key, such as 12h or 30d
    #[arg(long, value_name = "TIME", default_value = "30d", value_parser = parse_grace)]
    pub grace: Duration,
    #[command(flatten)]
    pub(crate) order: DecisionArgs,
}

/// Ten years, which is less than a statement can encode.
const MAX_GRACE: Duration = Duration::from_secs(10 * 365 * 24 * 3600);

fn parse_grace(text: &str) -> anyhow::Result<Duration> {
    let time = parse_duration(text)?;
    ensure!(
        time >= Duration::from_secs(3600),
        "the other nodes need at least an hour, since one may be restarting right now"
    );
    ensure!(
        time <= MAX_GRACE,
        "a revoked node also has the previous key: the maximum is ten years"
    );
    Ok(time)
}

/// Signs and submits the rotation.
pub fn run(args: &RotateArgs) -> anyhow::Result<ExitCode> {
    run_decision(&args.order, |membership, sequence| {
        decide(membership, sequence, args.grace)
    })
}

fn decide(
    membership: &MembershipState,
    sequence: u64,
    grace: Duration,
) -> Result<Decision, Diagnostic> {
    let facts = &membership.facts;
    let list = &membership.list;
    if facts.overlay_keys.is_empty() {
        return Err(hepto_control::unsupported_request());
    }
    let cluster = &list.cluster;
    let time = duration(grace);
    let mut consequences = format!(
        "{cluster} gets a new overlay key. These nodes receive it; revoke a stolen or unknown \
         one FIRST: {}.\nPods and connections are not interrupted.\nMasters restart k3s, one \
         after another, so that agents join with a new key, too.\nA node that is offline now \
         may come back with the previous key for {time}, and gets the new one then.",
        list.names()
    );
    let outdated = facts.nodes.iter().filter(|node| !node.supports_rotation);
    let outdated: Vec<&str> = outdated.map(|node| node.name.as_str()).collect();
    if !outdated.is_empty() {
        consequences.push_str(&format!(
            "\nToo old for it: {}. Update hepto-node there within {time}, or they lose access; until then, k3s cannot rejoin if it exits there.",
            outdated.join(", ")
        ));
    }
    let invited: Vec<NodeName> = list
        .invited
        .iter()
        .filter_map(|node| node.name.parse().ok())
        .collect();
    if !invited.is_empty() {
        let names: Vec<&str> = invited.iter().map(NodeName::as_str).collect();
        consequences.push_str(&format!(
            "\nUnused invitations are cancelled, since they contain the previous key: {}. Invite them again.",
            names.join(", ")
        ));
    }
    let key = rotation::generate(facts, &mut SystemRandom);
    Ok(Decision {
        consequences,
        name: cluster.clone(),
        contents: rotation::statements(facts, sequence, &key, grace, &invited, &mut SystemRandom),
        affected_node: None,
        success_message: format!(
            "{cluster} has a new overlay key, and hepto-node status shows who lacks it"
        ),
        needs_local_state: false,
    })
}

//! `hepto-node admin`.

mod add;
mod gateways;
pub mod remote;
mod session;

use std::process::ExitCode;

use crate::list::{Grant, Record, Scope};
use clap::Subcommand;
use hepto_base::{Timestamp, table};
use hepto_control::node_selection::Target;
use hepto_diagnostic::diagnostic;
use hepto_status::format::{join, rfc3339};

use self::session::Session;

pub use self::add::add;

/// Subcommands of `admin`.
#[derive(Debug, Subcommand)]
pub enum AdminCommand {
    /// Print WireGuard configs and a kubeconfig for a new administrator
    Add(add::AddArgs),
    /// List the administrators
    List(Target),
    /// Revoke an administrator's access, and close their connections
    Remove {
        /// The administrator's name
        name: String,
        /// The node.
        #[command(flatten)]
        target: Target,
    },
}

/// Runs the subcommand.
pub fn run(command: AdminCommand) -> anyhow::Result<ExitCode> {
    match command {
        AdminCommand::Add(args) => return add(&args, None),
        AdminCommand::List(target) => {
            let mut rows: Vec<_> = Session::open(&target)?.list.grants().map(row).collect();
            rows.sort();
            let headers = ["name", "access", "expires", "added by", "gateways"];
            hepto_control::terminal::print(table(&headers, rows).as_bytes())?;
        }
        AdminCommand::Remove { name, target } => remove(Session::open_local(&target)?, &name)?,
    }
    Ok(ExitCode::SUCCESS)
}

fn row(grant: &Grant) -> Vec<String> {
    let access = match &grant.scope {
        Scope::Cluster => "full".into(),
        Scope::Namespaces(names) => format!("namespace {}", join(names)),
        Scope::Backups => "backups only".into(),
    };
    let mut expires = rfc3339(grant.expires_at);
    if grant.expires_at <= Timestamp::now() {
        expires += " (expired)";
    }
    vec![
        grant.name.clone(),
        access,
        expires,
        grant.added_by.clone(),
        join(&grant.gateways),
    ]
}

fn remove(mut session: Session, name: &str) -> anyhow::Result<()> {
    let mut is_known = false;
    // The responses may contain a grant of that name that this master has missed.
    for is_first in [true, false] {
        let named = session.list.grants().filter(|grant| grant.name == name);
        let removals: Vec<_> = named.map(|grant| Record::Removal(grant.id)).collect();
        removals.iter().for_each(|removal| session.insert(removal));
        is_known |= !removals.is_empty();
        if is_first || !removals.is_empty() {
            session.publish(None)?;
        }
    }
    // First, because the name is also unknown when a failed removal is retried.
    anyhow::ensure!(session.has_quorum(), diagnostic!(E_ADMIN_QUORUM::remove));
    anyhow::ensure!(is_known, diagnostic!(E_ADMIN_COMMAND::unknown, name));
    eprintln!("{name} is removed");
    for grant in session.list.grants().filter(|grant| grant.added_by == name) {
        eprintln!("{} was added by {name}, and keeps access", grant.name);
    }
    Ok(())
}

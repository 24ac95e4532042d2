//! Which subcommands an administrator may run on a master.

use std::ffi::OsString;

use crate::list::Scope;

/// The master's side of `volume pull`.
const SERVE_PULL: &str = "volume serve-pull";

/// Each takes `--node`. A path in its arguments would be one on the master, unless the command line
/// handles it on the administrator's computer.
#[rustfmt::skip]
pub const COMMANDS: &[&str] = &[
    "admin add", "admin list", "admin remove", "cluster status", "cluster upgrade", "logs",
    "notify add", "notify heartbeat", "notify list", "notify mute", "notify remove", "notify senders", "notify test",
    "notify unmute",
    "volume backup", "volume cancel", "volume discard", "volume erase", "volume export", "volume failover",
    "volume files", "volume history", "volume list", "volume move", "volume rehearse", "volume restore",
    "volume retention", "volume failback", "volume serve-import", SERVE_PULL,
];

/// Returns the subcommand and its own arguments, if `scope` allows them.
pub fn authorize<'a>(
    scope: &Scope,
    arguments: &'a [OsString],
) -> Option<(&'static str, &'a [OsString])> {
    let (command, rest) = COMMANDS.iter().find_map(|command| {
        let (words, rest) = arguments.split_at_checked(command.split(' ').count())?;
        words
            .iter()
            .eq(command.split(' '))
            .then_some((*command, rest))
    })?;
    let is_allowed = match scope {
        Scope::Cluster => true,
        Scope::Namespaces(_) => false,
        Scope::Backups => command == SERVE_PULL && rest.is_empty(),
    };
    is_allowed.then_some((command, rest))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_scope_runs_only_its_commands() {
        let scopes = [
            Scope::Cluster,
            Scope::Backups,
            Scope::Namespaces(vec!["blog".into()]),
        ];
        for (line, allowed_scopes) in [
            (SERVE_PULL, 2),
            (&format!("{SERVE_PULL} --config=x"), 1),
            ("volume export blog/data", 1),
            ("volume retention blog --days 1", 1),
            ("volume erase blog --before today", 1),
            ("volume failback mars", 1),
            ("logs mars", 1),
            ("volume serve-import", 1),
            ("volume import blog/data x", 0),
            ("volume pull x", 0),
            ("volume", 0),
            ("cluster lock", 0),
            ("--remote x logs", 0),
            ("exec logs", 0),
        ] {
            let arguments: Vec<_> = line.split(' ').map(OsString::from).collect();
            for (index, scope) in scopes.iter().enumerate() {
                assert_eq!(
                    authorize(scope, &arguments).is_some(),
                    index < allowed_scopes,
                    "{line} {scope:?}"
                );
            }
        }
    }
}

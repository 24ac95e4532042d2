//! What becomes of valid `k3s.args` when a node is promoted or demoted.

use crate::extra_args::{self, Argument};
use crate::known_flags::SERVER_FLAGS;
use crate::server_settings::is_shared_flag;

/// Returns the arguments that must be equal on all masters.
pub fn shared(args: &[String]) -> Vec<String> {
    select(args, is_shared_flag)
}

/// Returns the names of the other server flags. Their values may refer to this machine.
pub fn unshared_server_flags(args: &[String]) -> Vec<String> {
    let mut flags = names(args);
    flags.retain(|name| SERVER_FLAGS.contains(&name.as_str()) && !is_shared_flag(name));
    flags.sort();
    flags.dedup();
    flags
}

/// Removes the arguments that an agent rejects.
pub fn for_agent(args: &[String]) -> Vec<String> {
    select(args, |name| !SERVER_FLAGS.contains(&name))
}

/// Adds the `inherited` arguments whose flags are not in `own`.
pub fn inherit(own: &[String], inherited: &[String]) -> Vec<String> {
    let own_flags = names(own);
    let added = select(inherited, |name| {
        is_shared_flag(name) && !own_flags.iter().any(|flag| flag == name)
    });
    [own.to_vec(), added].concat()
}

fn names(args: &[String]) -> Vec<String> {
    let arguments = extra_args::parse(args).unwrap_or_default();
    arguments
        .into_iter()
        .map(|argument| argument.name)
        .collect()
}

fn select(args: &[String], keep: impl Fn(&str) -> bool) -> Vec<String> {
    let mut arguments = extra_args::parse(args).unwrap_or_default();
    arguments.retain(|argument| keep(&argument.name));
    let word = |Argument { name, value }| match value {
        Some(value) => format!("--{name}={value}"),
        None => format!("--{name}"),
    };
    arguments.into_iter().map(word).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arguments_follow_the_role() {
        let master = [
            "--disable",
            "traefik",
            "--debug",
            "--tls-san=a",
            "--secrets-encryption",
        ]
        .map(String::from);
        assert_eq!(for_agent(&master), ["--debug"]);
        assert_eq!(
            shared(&master),
            ["--disable=traefik", "--secrets-encryption"]
        );
        assert_eq!(unshared_server_flags(&master), ["tls-san"]);
        assert_eq!(
            inherit(&["--disable=".into()], &master),
            ["--disable=", "--secrets-encryption"]
        );
    }
}

//! Repeats a person's options in the commands that a message offers.

use std::path::Path;

use hepto_base::shell;
use hepto_control::node_selection::{self, Target};
use hepto_volume::history::{Selector, rfc3339};
use hepto_volume_operations::CommandLine;

use crate::args::{OperationArgs, RestoreArgs};

/// Returns ` --NAME VALUE`.
pub fn option(name: &str, value: impl AsRef<Path>) -> String {
    let value = shell::quote(value.as_ref());
    let separator = if value.trim_start_matches('\'').starts_with('-') {
        '='
    } else {
        ' '
    };
    format!(" --{name}{separator}{value}")
}

/// Returns ` --node NAME` if this host needs it. A remote command must not have it.
pub fn target(target: &Target) -> String {
    let default = Target {
        config: None,
        node: None,
    };
    if hepto_access::command::caller().is_some() || node_selection::resolve_master(&default).is_ok()
    {
        return String::new();
    }
    let node = node_selection::resolve_master(target);
    node.map(|run| format!(" --node {}", run.name()))
        .unwrap_or_default()
}

/// Returns the options without which a command would not run where this one does.
pub fn environment(args: &OperationArgs) -> String {
    target(&args.common.target) + if args.yes { " --yes" } else { "" }
}

/// Returns the namespace with its `--selector`.
pub fn namespace(name: &str, args: &RestoreArgs) -> String {
    let labels = args
        .selector
        .as_ref()
        .map(|labels| option("selector", labels.to_string()));
    format!("{name}{}", labels.unwrap_or_default())
}

/// Returns the restore of a volume with these arguments.
pub fn restore(args: &RestoreArgs) -> CommandLine {
    let mut options = String::new();
    options.extend(args.path.as_ref().map(|path| option("path", path)));
    options.extend(args.into.as_ref().map(|claim| option("into", claim)));
    options.extend(args.to.as_ref().map(|node| option("to", node)));
    if args.objects {
        options += " --objects";
    }
    if args.no_objects {
        options += " --no-objects";
    }
    if args.force {
        options += " --force";
    }
    options += &environment(&args.operation);
    CommandLine {
        namespace: None,
        options,
    }
}

/// Returns the option for a selector.
pub fn selection(selector: &Selector) -> String {
    match selector {
        Selector::Newest => String::new(),
        Selector::At(time) => option("at", rfc3339(*time)),
        Selector::Id(id) => option("snapshot", id),
        Selector::BeforeDeletion => " --before-deletion".into(),
    }
}

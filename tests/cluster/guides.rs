//! Runs the procedures of the guides from their Markdown.
//!
//! Only the examples of names, paths and times are replaced. A procedure whose situation another
//! test already causes runs there: search for `guide::`.

pub mod applications;
pub mod departure;
pub mod disks;
pub mod keys;
mod machines;
pub mod migration;
pub mod recovery;

use anyhow::Result;
use hepto_tests::Node;

use crate::check::eventually;
use crate::gitea::{DATABASE, FILES, Gitea};
use crate::replication::homes::{self, Provisioner};
use crate::report::Report;
use crate::terminal;

const REPOSITORY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../..");

/// A title, and a function that causes a situation and then runs the guide's commands for it.
type Procedure = (&'static str, fn(&mut Gitea) -> Result<()>);

/// Installs Gitea as `blog` on venus, and runs the procedures. It must work after each.
fn follow(procedures: &[Procedure], report: &mut Report) -> Gitea {
    let cluster = homes::start(Provisioner::Enabled);
    homes::wait_until_ready(&cluster);
    let mut gitea = Gitea::install(cluster, "blog", "venus", "venus");
    for (title, procedure) in procedures {
        report.step(title, || {
            gitea.wait_for_backups(&[FILES, DATABASE])?;
            procedure(&mut gitea)?;
            eventually(|| gitea.check())
        });
    }
    gitea
}

/// Replaces the guides' node names with the lab's.
fn with_lab_names(text: &str) -> String {
    text.replace("grumpy", "mars")
        .replace("sleepy", "venus")
        .replace("happy", "pluto")
}

/// Runs a block on a master, with the lab's node names and the repository's examples.
pub fn run(master: &Node, block: &str) -> Result<String> {
    let script = with_lab_names(block).replace("/usr/share/hepto-node", REPOSITORY);
    terminal::run(master, &script)
}

/// Runs a block that uses the files of the guide's node `name` on those of `node`. The lab has no
/// systemd, so the caller stops and starts the node. The operator key is kept for later steps.
pub fn run_as(node: &Node, name: &str, block: &str) -> Result<String> {
    let config = node.config.to_string_lossy();
    let storage = node.spec.storage.join(node.name());
    let script = block
        .replace(&format!("/etc/hepto/{name}.toml"), &config)
        .replace("/etc/hepto ", "etc-hepto ")
        .replace(&format!("/srv/{name}"), &storage.to_string_lossy())
        .replace("systemctl ", "true ")
        .replace("rm operator.key", "test -e operator.key");
    terminal::run(node, &script)
}

fn back_up(gitea: &Gitea) -> Result<()> {
    run(gitea.master(), "hepto-node volume backup blog").map(drop)
}

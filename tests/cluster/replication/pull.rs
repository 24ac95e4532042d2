//! The volume guide's offline copy: a laptop behind NAT pulls Gitea's backups. They are then
//! destroyed with all nodes, and one command on a new machine brings Gitea back.

use std::fs;
use std::time::Instant;

use anyhow::{Context, Error, Result, ensure};
use hepto_tests::{Laptop, Node, shell};

use super::homes::{self, Provisioner};
use crate::check::{eventually, seconds_since, verdict};
use crate::gitea::{DATABASE, FILES, Gitea};
use crate::node::data_dir;
use crate::offline_copy::{self, pull};
use crate::report::Report;
use crate::terminal;

const CHANGE_BYTES: u64 = 2_000_000;
/// Replaces the repositories' files and the master snapshots with garbage. The digests match.
const CORRUPT: &str = r#"for file in $(find backups/*/data backups/*/index -type f); do
        head -c 1000 /dev/urandom >garbage; name=$(sha256sum garbage | cut -c-64); rm $file
        case $file in */data/*) to=${file%/*/*}/$(echo $name | cut -c-2);; *) to=${file%/*};; esac
        mkdir -p $to; mv garbage $to/$name
    done
    for file in $(find . -maxdepth 2 -name '*.age'); do head -c 1000 /dev/urandom >$file; done"#;

/// Runs all checks.
pub fn check(report: &mut Report) {
    let cluster = homes::start(Provisioner::Enabled);
    homes::wait_until_ready(&cluster);
    let mut gitea = Gitea::install(cluster, "blog", "venus", "venus");
    let laptop = offline_copy::enroll(&gitea.cluster, gitea.master());
    report.step(
        "the first pull is complete, and `cluster status` shows it",
        || {
            gitea.wait_for_backups(&[FILES, DATABASE])?;
            terminal::run(gitea.master(), "hepto-node master snapshot now")?;
            ensure!(pull(&laptop).code == 0);
            eventually(|| {
                let status =
                    terminal::run(gitea.master(), "hepto-node cluster status")?.to_lowercase();
                ensure!(
                    status
                        .lines()
                        .any(|line| line.contains("last pull") && line.contains("ago"))
                );
                Ok(())
            })
        },
    );
    report.check("a pull transfers at most twice the change", || {
        let bytes = pull_a_change(&mut gitea, &laptop).map_err(|error| format!("{error:#}"))?;
        let text = format!("{bytes} bytes in the tunnel for a file of {CHANGE_BYTES}, a push and a new master snapshot");
        verdict((CHANGE_BYTES..2 * CHANGE_BYTES).contains(&bytes), text)
    });
    report.step(
        "`volume verify` names a flipped bit, and repairs every copy",
        || repair(&laptop),
    );
    report.step(
        "garbage and deleted backups leave the copies intact",
        || destroy(&mut gitea, &laptop),
    );
    let start = Instant::now();
    report.step("one command brings Gitea back on a new machine", || {
        rebuild(&mut gitea, &laptop)
    });
    report.record("the rebuild took", &seconds_since(start));
    gitea.master().run(&["stop"]).success();
}

/// Returns the bytes that the laptop has received.
fn pull_a_change(gitea: &mut Gitea, laptop: &Laptop) -> Result<u64> {
    let received = || {
        laptop
            .shell("wg show all transfer | cut -f3")
            .lines()
            .map(str::parse::<u64>)
            .sum::<Result<u64, _>>()
    };
    // The first backup may precede the creation of the database.
    terminal::run(gitea.master(), "hepto-node volume backup blog")?;
    ensure!(pull(laptop).code == 0);
    gitea.push("after-first-pull")?;
    let file = gitea.directory(FILES)?.join("upload");
    // The master's home does not have the primary's disk.
    let primary = gitea.cluster.node(&gitea.primary(FILES)?);
    let write = format!("head -c {CHANGE_BYTES} /dev/urandom >{file:?}");
    terminal::run(primary, &write)?;
    let back_up = "hepto-node volume backup blog; ls -l $(hepto-node master snapshot now)";
    terminal::run(gitea.master(), back_up)?;
    let before = received()?;
    ensure!(pull(laptop).code == 0);
    Ok(received()? - before)
}

fn repair(laptop: &Laptop) -> Result<()> {
    laptop.shell(
        "find copies/2* -type f | xargs sha256sum >sums
        printf flipped | dd conv=notrunc seek=20 bs=1 of=$(find copies/2* -path '*/data/*' -type f | head -n 1)",
    );
    ensure!(laptop.try_shell("sha256sum --check --quiet sums").code == 1);
    let offline =
        laptop.try_shell("env -u HEPTO_REMOTE hepto-node --remote absent volume verify copies");
    ensure!(
        offline.code != 0 && offline.text.contains("E-PULL-DAMAGED"),
        offline.text
    );
    let outcome = offline_copy::verify(laptop);
    let is_named = outcome.text.contains("W-PULL-REPAIRED") && outcome.text.contains("of blog/");
    ensure!(outcome.code == 0 && is_named, outcome.text);
    laptop.shell("sha256sum --check --quiet sums");
    ensure!(offline_copy::verify(laptop).text.contains("intact"));
    Ok(())
}

fn destroy(gitea: &mut Gitea, laptop: &Laptop) -> Result<()> {
    laptop.shell("find copies/2* -type f | xargs sha256sum >sums");
    // The primary would repair the backups.
    gitea.cluster.node_mut("venus").destroy();
    for script in [CORRUPT, "rm -rf backups/* snapshots/*"] {
        for node in ["mars", "pluto"].map(|name| gitea.cluster.node(name)) {
            shell(
                node.home().space(),
                &format!(
                    "cd {:?}/{} || exit; {script}",
                    node.spec.storage,
                    node.name()
                ),
            );
        }
        let code = pull(laptop).code;
        ensure!(script == CORRUPT || code == 1);
        laptop.shell("sha256sum --check --quiet sums");
    }
    for name in ["mars", "pluto"] {
        gitea.cluster.node_mut(name).destroy();
    }
    Ok(())
}

fn rebuild(gitea: &mut Gitea, laptop: &Laptop) -> Result<()> {
    let text = offline_copy::rebuild(&mut gitea.cluster, "mars", laptop, provide_gitea)?
        .require(0, &["W-PULL-SKIPPED", "blog: restored", "left to do"])?;
    ensure!(!text.contains("W-VOLUME-"), text);
    gitea.check()?;
    gitea.push("after-rebuild")?;
    gitea.check()?;
    ensure!(
        gitea
            .master()
            .kubectl(&["get", "nodes", "-o=name"])
            .map_err(Error::msg)?
            .trim()
            == "node/mars"
    );
    Ok(())
}

/// Gives a new node the binary that Gitea's pod runs.
pub fn provide_gitea(master: &Node) -> Result<()> {
    fs::create_dir(data_dir(master).join("gitea"))?;
    let binary = std::env::var_os("HEPTO_GITEA").context("HEPTO_GITEA is not set")?;
    Ok(fs::copy(binary, data_dir(master).join("gitea/gitea")).map(drop)?)
}

//! Follows both tutorials: one machine gets a website and an offline copy, and then two more homes.
//! At the end, all nodes stop, and a new machine rebuilds the site from the first offline copy.

mod page;
mod reader;
mod shell;
pub mod wordpress;

use std::time::{Duration, Instant};

use hepto_tests::{Families, Lab, Machine, Node};

use self::page::{FIRST_WEBSITE, Page, REPOSITORY, TWO_HOMES};
use self::reader::Reader;
use self::shell::Shell;
use self::wordpress::{URL, VOLUMES, backup_nodes, describe, exec, install, wait_for_home_page};
use super::dns::{DESEC_NEGATIVE_TTL, DNS_TOKEN};
use super::homes::Homes;
use super::services::Services;
use super::site::wait_for_opt_in;
use super::visitor::{Family, Visitor};
use crate::apps::images::{Images, K3S};
use crate::check::{retry, seconds_since, verdict, wait_for};
use crate::cluster::Cluster;
use crate::node::{run_with_config, stop, wait_for_master_snapshot_copies};
use crate::process::on_terminal;
use crate::report::Report;

pub const NODES: [&str; 3] = ["grumpy", "sleepy", "happy"];
/// Repository and source of each image that this test needs besides those of [`Services`].
pub const IMAGES: [(&str, &str); 4] = [
    ("rancher/local-path-provisioner", K3S),
    ("rancher/mirrored-library-busybox", K3S),
    ("wordpress", FROM_EXAMPLE),
    ("mariadb", FROM_EXAMPLE),
];
const FROM_EXAMPLE: &str =
    "tagged as in examples/wordpress.yaml; create an archive with docker save";
/// Covers the database's initialization, a DNS update, the negative TTL and a certificate, on a busy
/// machine.
const SITE_TIMEOUT: Duration = Duration::from_secs(900);
/// The prompts of `ingress enable`, with their replies.
const TOKEN_PROMPT: (&str, &str) = ("(it is not shown): ", DNS_TOKEN);
const CONFIRMATION: (&str, &str) = ("[y/N] ", "y");

pub fn check(report: &mut Report) {
    let cluster = Cluster::new(&[]);
    let lab = &cluster.lab;
    let tutorial = Tutorial::new(lab);
    let machines = tutorial.homes.machines(lab);
    let mut reader = Reader::new(&tutorial, lab, &machines);
    let visitor = &tutorial.visitor;

    let mut first = Page::read(FIRST_WEBSITE);
    let rebuild = first.remove("--unproved");
    let start = Instant::now();
    reader.follow(&first, report);
    report.record("the first tutorial", &seconds_since(start));
    check_one_machine(&reader.nodes[0], visitor, report);

    let start = Instant::now();
    reader.follow(&Page::read(TWO_HOMES), report);
    report.record("the second tutorial", &seconds_since(start));
    check_three_homes(&reader.nodes[0], visitor, report);

    for mut node in reader.nodes.drain(..).rev() {
        report.check(&format!("{} stops", node.name()), || {
            stop(&mut node).map(|()| "exit code 0".to_owned())
        });
    }
    report.check(
        "a new machine rebuilds the site from the offline copy",
        || {
            let start = Instant::now();
            let machine = tutorial.homes.lans[0].machine(lab, 3, Families::Both);
            let master = reader.rebuild(&machine, &rebuild)?;
            let site = wordpress::check_data(visitor);
            site.map_err(|error| format!("{error}\n{}", describe(&master)))?;
            let took = seconds_since(start);
            master.volume("backup site")?;
            run_with_config(&master, &["stop"])?;
            Ok(took)
        },
    );
}

/// Checks what the first page promises after its last command.
fn check_one_machine(master: &Node, visitor: &Visitor, report: &mut Report) {
    report.check("PHP accepts a 20 MB upload", || {
        wordpress::upload(master, visitor)
    });
    report.check("the database is dumped and loaded again", || {
        wordpress::dump_and_load(master)?;
        wordpress::check_data(visitor)
    });
    report.check("a middleware requires a password", || {
        wordpress::check_password(master, visitor)
    });
    report.check("one machine restores a deleted file", || {
        exec(master, &format!("rm {}", wordpress::FILE))?;
        master.volume("restore site --yes")?;
        wordpress::check_data(visitor)
    });
}

/// Checks what the second page promises after its last command.
fn check_three_homes(master: &Node, visitor: &Visitor, report: &mut Report) {
    report.check("both volumes are backed up to the two new homes", || {
        for volume in VOLUMES {
            wait_for(|| master.check_backups(volume, &NODES[1..]))?;
        }
        wordpress::check_data(visitor)
    });
    report.check("the site is served over HTTPS", || {
        wait_for_home_page(visitor)
    });
    report.check("the first machine's backups stay in the history", || {
        let history = master.volume_history(VOLUMES[0])?;
        let local = history.iter().filter(|backup| backup["node"] == NODES[0]);
        let count = local.count();
        verdict(count > 0, format!("{count} backups"))
    });
    report.check("both new homes have the master's snapshot", || {
        wait_for_master_snapshot_copies(master).map(|_| NODES[1..].join(" and "))
    });
    report.check("the site moves to another home with its data", || {
        let target = NODES[2];
        master.volume(&format!("move site {target} --yes"))?;
        wordpress::check_data(visitor)?;
        let has_moved = !backup_nodes(master)?.contains(&target);
        verdict(has_moved, format!("to {target}"))
    });
}

/// The tutorials' network, and the steps that other tests share. A step panics if it fails.
pub struct Tutorial {
    pub services: Services,
    pub homes: Homes,
    pub visitor: Visitor,
    pub shell: Shell,
    first: Page,
}

impl Tutorial {
    pub fn new(lab: &Lab) -> Tutorial {
        Images::read_required(&IMAGES);
        Tutorial {
            first: Page::read(FIRST_WEBSITE),
            services: Services::start_with_negative_ttl(lab, DESEC_NEGATIVE_TTL),
            homes: Homes::new(lab),
            visitor: Visitor::new(lab),
            shell: Shell::new(lab),
        }
    }

    /// Generates the operator key, and starts the [`NODES`].
    pub fn create_cluster(&self, lab: &Lab, machines: &[Machine<'_>; 3]) -> Vec<Node> {
        let second = Page::read(TWO_HOMES);
        let markers = ["keys generate", "create acides", "invite", "join"];
        let mut reader = Reader::new(self, lab, machines);
        for step in self.first.steps.iter().chain(&second.steps) {
            if markers.iter().any(|marker| step.is_command(marker)) {
                reader.run(step);
            }
        }
        reader.nodes
    }

    /// Enables ingress in a cluster that already has its three homes.
    pub fn enable_ingress(&self, master: &Node) {
        wait_for_opt_in(master, "grumpy sleepy");
        self.set_up_ingress(master, &[TOKEN_PROMPT, CONFIRMATION]);
    }

    /// Returns what the terminal showed.
    fn set_up_ingress(&self, master: &Node, dialog: &[(&str, &str)]) -> String {
        let prepared = self.services.prepare_cluster(master);
        prepared.expect("the admission policy is enforced");
        let enable = &self.first.find("ingress enable").commands;
        let enable = format!("{enable} {}", self.services.acme_flags().join(" "));
        let shown = on_terminal(master.home().space(), &self.shell.script(&enable), dialog);
        let shown = shown.unwrap_or_else(|error| panic!("{enable}\n{error}"));
        assert!(!shown.contains(DNS_TOKEN), "{shown}");
        shown
    }

    pub fn deploy(&self, master: &Node) -> String {
        let deploy = &self.first.find("kubectl apply").commands;
        let deploy = deploy.replace("/usr/share/hepto-node", REPOSITORY);
        self.shell.run(master.home().space(), &deploy)
    }

    /// Waits until the installer prompts the visitor for its password, and returns that.
    pub fn wait_for_installer(&self, master: &Node) -> String {
        let challenge = retry(SITE_TIMEOUT, || {
            let arguments = ["-L", "--no-fail", "-o/dev/null", "-w%{http_code}", URL];
            let status = self.visitor.get_with(Family::Ipv4, &arguments)?;
            verdict(status == "401", format!("status {status}"))
        });
        challenge.unwrap_or_else(|error| panic!("{URL}: {error}\n{}", describe(master)));
        let password = &self.first.find("installer-password").commands;
        self.shell.run(master.home().space(), password)
    }

    /// Completes the installer, and adds a file to the site. Returns the installer's password.
    fn set_up_wordpress(&self, master: &Node) -> Result<String, String> {
        let password = self.wait_for_installer(master);
        match install(&self.visitor, "wrong") {
            Err(error) => verdict(error.contains("401"), error)?,
            Ok(page) => return Err(format!("a wrong password is accepted: {page}")),
        };
        install(&self.visitor, &password)?;
        wordpress::add_file(master)?;
        wordpress::check_data(&self.visitor)?;
        Ok(password)
    }
}

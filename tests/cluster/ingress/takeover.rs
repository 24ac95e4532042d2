//! The tutorial's cluster loses the home that has its master, its only anchor, the site and the DNS
//! name. One command on an agent recovers all of them.
//!
//! The lab has no registry, so the test gives each node its images.
//!
//! To debug, point `HEPTO_ROWS` to a FIFO, and write the steps to it: the cluster then
//! outlives a failed step. To retry with another build, replace the file in `HEPTO_NODE`.
//! `power-off` and `power-on` restart the nodes, and their disks can be saved or restored between
//! the two. `on-happy` moves the takeover to the home behind CGNAT.

pub mod snapshots;

use std::io::{BufRead, BufReader};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

use hepto_tests::{Lab, Machine, Node, ensure, guide, shell, until};

use super::homes::Outage;
use super::tutorial::wordpress::{
    URL, VOLUMES, backup_nodes, describe, exec, install, wait_for_home_page,
};
use super::tutorial::{NODES, Tutorial};
use super::visitor::Family;
use crate::TIMEOUT;
use crate::check::{retry, seconds, seconds_since, verdict, wait_for};
use crate::cluster::{Cluster, install_images};
use crate::moved::start_replaced_node;
use crate::node::{data_dir, k3s_pid, parent, sigkill, wait_for_state};
use crate::process::{spawn_piped, wait};
use crate::report::{ROWS_ENV, Report, selected_rows};

const ROWS: &str =
    "ingress,change,deploy,fill,idle,destroy,dry-run,takeover,data,change,reboot,old-master";
const SECTION: &str = "recover/lost-node.md#take-over-the-master";
const NAME: &str = "acides.dedyn.io";
/// From the start of the command until a visitor reads the site.
const TARGET: Duration = Duration::from_secs(300);
/// Longer than the mesh needs to notice the loss, and than Kubernetes clients need to reach their
/// maximum backoff.
const REACTION_TIME: Duration = Duration::from_secs(120);
const FILL: &str = "mkdir -p media; for n in $(seq 500); do dd if=/dev/urandom of=media/$n bs=1000000 count=2; done";
const CHECKSUM: &str = "cat media/* | md5sum";

pub fn check(report: &mut Report) {
    let mut cluster = Cluster::new(&[]);
    let lab = &cluster.lab;
    let tutorial = Tutorial::new(lab);
    let machines = tutorial.homes.machines(lab);
    let mut scenario = Scenario {
        nodes: tutorial.create_cluster(lab, &machines),
        lab,
        tutorial: &tutorial,
        machines,
        host: 1,
        outage: None,
        checksum: String::new(),
    };
    let is_interactive = std::env::var(ROWS_ENV).is_ok_and(|rows| rows.starts_with('/'));
    for row in selected_rows(ROWS) {
        let (what, step) = step(&row);
        report.check(what, || {
            let result = catch_unwind(AssertUnwindSafe(|| step(&mut scenario)));
            match result.unwrap_or_else(|_| Err("the step panicked".into())) {
                // Each step needs the previous ones.
                Err(error) if !is_interactive => panic!("{what}: {error}"),
                result => result,
            }
        });
    }
    let nodes = std::mem::take(&mut scenario.nodes);
    drop(scenario);
    cluster.nodes = nodes;
    cluster.stop(report);
}

type Step<'a> = fn(&mut Scenario<'a>) -> Result<String, String>;

fn step<'a>(row: &str) -> (&'static str, Step<'a>) {
    match row {
        "ingress" => ("the name points to the master", Scenario::enable_ingress),
        "change" => ("an agent gets a snapshot of a change", |scenario| {
            snapshots::follow_change(scenario.master(), &scenario.nodes[3 - scenario.host])
        }),
        "deploy" => ("WordPress starts on the master", Scenario::deploy),
        "fill" => ("the site has 1 GB, and two backups", Scenario::fill),
        "idle" => ("an idle cluster takes no snapshot", |scenario| {
            snapshots::stay_idle(scenario.master())
        }),
        "destroy" => ("the master's home is lost", Scenario::destroy),
        "dry-run" => ("a dry run sets nothing up", Scenario::dry_run),
        "takeover" => (
            "after one command, a visitor reads the site over HTTPS",
            Scenario::take_over,
        ),
        "data" => ("the site's files are intact", |scenario| {
            let checksum = scenario.in_site(CHECKSUM)?;
            verdict(checksum == scenario.checksum, checksum)
        }),
        "reboot" => ("both machines reboot, and the agents follow", |scenario| {
            scenario.power_off();
            scenario.power_on()
        }),
        "old-master" => (
            "the old master returns and stops",
            Scenario::start_old_master,
        ),
        "power-off" => ("the machines are off", |scenario| {
            scenario.power_off();
            Ok(String::new())
        }),
        "power-on" => ("the machines are on", Scenario::power_on),
        "on-happy" => ("the takeover runs behind CGNAT", |scenario| {
            scenario.host = 2;
            Ok(String::new())
        }),
        _ => ("the step exists", |_| Err(format!("use one of {ROWS}"))),
    }
}

/// Formats a duration. It depends on the load, so only `HEPTO_CHECK_TIMING` enforces the target.
fn check_target(took: Duration, target: Duration) -> Result<String, String> {
    let is_enforced = std::env::var_os("HEPTO_CHECK_TIMING").is_some();
    let text = format!("{} (target: {} s)", seconds(took), target.as_secs());
    verdict(took <= target || !is_enforced, text)
}

struct Scenario<'a> {
    lab: &'a Lab,
    tutorial: &'a Tutorial,
    machines: [Machine<'a>; 3],
    /// The running nodes, in the order of [`NODES`].
    nodes: Vec<Node>,
    /// The index of the machine that takes over.
    host: usize,
    /// Set while the master's first home is offline.
    outage: Option<Outage<'a>>,
    /// Of the site's files before the loss.
    checksum: String,
}

impl Scenario<'_> {
    fn master(&self) -> &Node {
        &self.nodes[0]
    }

    fn enable_ingress(&mut self) -> Result<String, String> {
        // Otherwise the name would go to whichever Traefik starts first.
        let _outage = Outage::provider(self.lab, 1);
        self.tutorial.enable_ingress(self.master());
        wait_for(|| self.name_points_to(0))?;
        Ok(self.tutorial.homes.public_ipv4(0).to_string())
    }

    fn deploy(&mut self) -> Result<String, String> {
        let master = self.master();
        let agents = &NODES[1..];
        master.kubectl(&[&["cordon"], agents].concat())?;
        self.tutorial.deploy(master);
        let others = wait_for(|| backup_nodes(master))?;
        master.kubectl(&[&["uncordon"], agents].concat())?;
        verdict(others == agents, format!("not on {}", others.join(" or ")))
    }

    fn fill(&mut self) -> Result<String, String> {
        let password = self.tutorial.wait_for_installer(self.master());
        install(&self.tutorial.visitor, &password)?;
        self.checksum = self.in_site(&format!("{FILL}; {CHECKSUM} | tee checksum.txt"))?;
        self.visit()?;
        for volume in VOLUMES {
            wait_for(|| self.master().check_backups(volume, &NODES[1..]))?;
        }
        // The next scheduled backup is up to 15 minutes away.
        let start = Instant::now();
        self.master().volume("backup site")?;
        Ok(format!("backed up in {}", seconds_since(start)))
    }

    fn destroy(&mut self) -> Result<String, String> {
        self.name_points_to(0)?;
        self.outage = Some(Outage::offline(self.lab, 0));
        self.nodes.remove(0).power_off();
        clear_runtime_state(&self.machines[0]);
        thread::sleep(REACTION_TIME);
        let response = self.tutorial.visitor.get(Family::Ipv4, URL);
        response.err().ok_or("the site is still online".into())
    }

    fn dry_run(&mut self) -> Result<String, String> {
        let machine = &self.machines[self.host];
        let shell = &self.tutorial.shell;
        let run = |script: &str| shell.run(machine.home.space(), script);
        let directory = machine.file("");
        let list = format!("cd {directory:?}; ls -A . ../srv /run/netns; cksum *.toml *.key");
        let before = run(&list);
        let start = Instant::now();
        println!(
            "{}",
            run(&format!("{} --dry-run 2>&1", guide::block(SECTION)))
        );
        let after = run(&list);
        ensure(after == before, format!("{before}\nbecame\n{after}"))?;
        Ok(seconds_since(start))
    }

    fn take_over(&mut self) -> Result<String, String> {
        let visitor = self.tutorial.visitor.clone();
        let start = Instant::now();
        let visit = thread::spawn(move || {
            retry(2 * TIMEOUT, || visitor.get(Family::Ipv4, URL))?;
            wait_for_home_page(&visitor).map(|_| start.elapsed())
        });
        self.run_takeover(start)?;
        let command = seconds_since(start);
        let took = visit.join().expect("the visitor does not panic");
        let took = took.map_err(|error| format!("{error}\n{}", describe(self.master())))?;
        self.visit()?;
        let zone = r"-ojsonpath={.metadata.labels.topology\.kubernetes\.io/zone}";
        wait_for(|| {
            let zone = self.master().kubectl(&["get", "node", NODES[0], zone])?;
            ensure(
                zone.trim() == NODES[self.host],
                format!("the master is in zone {zone}"),
            )
        })?;
        let name = seconds(self.name_points_to(1)?.saturating_duration_since(start));
        let took = check_target(took, TARGET)?;
        Ok(format!(
            "after {took}; the name moved after {name}, the command took {command}"
        ))
    }

    /// Logs the command's output, and gives the new master its images.
    fn run_takeover(&mut self, start: Instant) -> Result<(), String> {
        let machine = &self.machines[self.host];
        let script = self
            .tutorial
            .shell
            .script(&format!("{} --yes 2>&1", guide::block(SECTION)));
        let mut child = spawn_piped(
            machine.home.space(),
            Command::new("sh").args(["-c", &script]),
        )?;
        let output = BufReader::new(child.stdout.take().expect("stdout is a pipe"));
        let logger = thread::spawn(move || {
            for line in output.lines().map_while(Result::ok) {
                println!("{:>8} | {line}", seconds_since(start));
            }
        });
        let master = machine.node(NODES[0]);
        // k3s unpacks itself long before it imports images.
        let has_started = || data_dir(&master).join("data").exists();
        wait_for(|| ensure(has_started() || logger.is_finished(), "k3s has not started"))?;
        if has_started() && self.nodes.len() < NODES.len() {
            install_images(&master);
            self.nodes.insert(0, master);
        }
        logger.join().expect("the logger does not panic");
        wait(child).map(drop)
    }

    fn power_off(&mut self) {
        // The master may not be a child of the test. Its supervisor dies with the agent's machine,
        // and the rest with its init.
        let master = (self.nodes.len() == NODES.len()).then(|| self.nodes.remove(0));
        let init = master.and_then(|master| k3s_pid(&master).and_then(parent).ok());
        for mut node in self.nodes.drain(..) {
            node.power_off();
        }
        if let Some(init) = init {
            until(TIMEOUT, "the master's init exits", || {
                sigkill(init).is_err()
            });
        }
        self.machines.iter().for_each(clear_runtime_state);
    }

    fn power_on(&mut self) -> Result<String, String> {
        let start = Instant::now();
        let has_moved = self.machines[self.host].node(NODES[0]).config.exists();
        self.outage.take_if(|_| !has_moved);
        let master = if has_moved { self.host } else { 0 };
        for (machine, name) in [master, 1, 2].into_iter().zip(NODES) {
            self.nodes.push(self.machines[machine].start(name));
        }
        self.wait_until_healthy()?;
        Ok(format!("the site is back after {}", seconds_since(start)))
    }

    fn start_old_master(&mut self) -> Result<String, String> {
        let updated_at = self.name_points_to(1)?;
        self.outage = None;
        let result = start_replaced_node(&mut self.machines[0].node(NODES[0]))?;
        self.wait_until_healthy()?;
        ensure(self.name_points_to(1)? == updated_at, "the name has moved")?;
        Ok(result)
    }

    fn wait_until_healthy(&self) -> Result<(), String> {
        for node in &self.nodes {
            wait_for_state(node, "ready");
            // A Node's Ready condition can be two minutes old.
            let kubelet = format!("--raw=/api/v1/nodes/{}/proxy/healthz", node.name());
            wait_for(|| self.master().kubectl(&["get", &kubelet]))?;
        }
        self.visit()
    }

    /// Reads the title, which is in the database, and a file of the other volume.
    fn visit(&self) -> Result<(), String> {
        let visitor = &self.tutorial.visitor;
        wait_for_home_page(visitor)?;
        let file = wait_for(|| visitor.get(Family::Ipv4, &format!("{URL}checksum.txt")))?;
        ensure(file == self.checksum.trim(), file)
    }

    /// Checks that the last DNS update has the address of this home, and returns its time.
    fn name_points_to(&self, home: usize) -> Result<Instant, String> {
        let update = self.tutorial.services.dns.updates(NAME).pop();
        let update = update.ok_or("the name has no record")?;
        let address = self.tutorial.homes.public_ipv4(home);
        ensure(update.addresses.contains(&address), format!("{update:?}"))?;
        Ok(update.time)
    }

    /// Runs a script in the site's document root.
    fn in_site(&self, script: &str) -> Result<String, String> {
        exec(self.master(), script)
    }
}

/// Removes what a machine loses with its power, besides its processes. It has its own `/run`.
fn clear_runtime_state(machine: &Machine<'_>) {
    shell(
        machine.home.space(),
        // Orphaned sockets keep a namespace alive for minutes, and with it the uplink's MAC address.
        "ip -all netns exec sh -c 'ip -brief link | grep @ | cut -d@ -f1 | xargs -rn1 ip link delete'
         ip -all netns delete; rm -rf /run/hepto",
    );
}

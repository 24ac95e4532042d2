//! Runs the code blocks of a tutorial as its reader would. Differences from the pages:
//!
//! - The cluster's name is unique to the test, the example comes from the repository, and a
//!   directory replaces the USB disk.
//! - The machines have no systemd and no Internet. `create`, `join` and the rebuild get `--yes`,
//!   their directories and the path of k3s, and the test starts the nodes and gives them their images.
//! - `ingress enable` gets Pebble as its certificate authority.

use std::collections::VecDeque;
use std::time::Instant;
use std::{fs, thread};

use hepto_tests::{Lab, Machine, Node, ensure};

use super::page::{Page, Step};
use super::{CONFIRMATION, NODES, SITE_TIMEOUT, TOKEN_PROMPT, Tutorial};
use crate::check::{retry, seconds_since, wait_for};
use crate::cluster::{install_images, this_k3s};
use crate::ingress::site::wait_for_opt_in;
use crate::node::{data_dir, run_cli};
use crate::process::on_terminal;
use crate::report::Report;

const DISK: &str = "/media/usb";
/// A reader repeats these commands until they show what the page does.
const QUERIES: [&str; 3] = [" status", " list", " get "];

pub struct Reader<'a> {
    tutorial: &'a Tutorial,
    lab: &'a Lab,
    machines: &'a [Machine<'a>; 3],
    /// The running nodes, in the order of [`NODES`].
    pub nodes: Vec<Node>,
    /// The operator's public key.
    recipient: String,
    /// The unused join tokens.
    tokens: VecDeque<String>,
    /// The directory that replaces [`DISK`].
    disk: String,
}

impl<'a> Reader<'a> {
    pub fn new(tutorial: &'a Tutorial, lab: &'a Lab, machines: &'a [Machine<'a>; 3]) -> Reader<'a> {
        let disk = lab.directory.join("usb");
        fs::create_dir(&disk).expect("create the directory");
        Reader {
            tutorial,
            lab,
            machines,
            nodes: Vec::new(),
            recipient: String::new(),
            tokens: VecDeque::new(),
            disk: disk.display().to_string(),
        }
    }

    /// Runs every block in order, and compares its output with the page's sample.
    pub fn follow(&mut self, page: &Page, report: &mut Report) {
        for step in &page.steps {
            let start = Instant::now();
            let is_query = QUERIES.iter().any(|query| step.commands.contains(query));
            let output = if is_query {
                self.query(step)
            } else {
                self.run(step)
            };
            let output = self.as_on_page(&output);
            println!("$ {}\n{output}", step.commands);
            let first_line = step.commands.lines().next().unwrap_or_default();
            report.check(&format!("`{first_line}`"), || {
                step.check_output(&output).map(|()| seconds_since(start))
            });
        }
    }

    /// Returns the output once it matches the sample, or else the last one.
    fn query(&self, step: &Step) -> String {
        let mut output = String::new();
        let matched = retry(SITE_TIMEOUT, || {
            let result = self.on_machine(&self.machines[0], &step.commands);
            output = result.unwrap_or_else(|error| error);
            step.check_output(&self.as_on_page(&output))
        });
        // The caller reports the difference.
        drop(matched);
        output
    }

    /// Runs a block once, on the machine that the page names. Returns its output.
    ///
    /// # Panics
    /// If a command fails, because the tutorial cannot continue.
    pub fn run(&mut self, step: &Step) -> String {
        let result = self.try_run(step);
        result.unwrap_or_else(|error| panic!("{}\n{error}", step.commands))
    }

    fn try_run(&mut self, step: &Step) -> Result<String, String> {
        let tutorial = self.tutorial;
        let commands = &step.commands;
        let computer = tutorial.visitor.space();
        if step.is_command("keys generate") {
            let output = tutorial.shell.try_run(computer, commands)?;
            let recipient = output.split('"').find(|part| part.starts_with("age1"));
            self.recipient = recipient.ok_or("no public key")?.into();
            Ok(output)
        } else if step.is_command("master takeover --dry-run") {
            tutorial.shell.try_run(computer, &self.adapt(commands))
        } else if step.is_command("create") {
            self.create(commands)
        } else if step.is_command("invite") {
            let output = self.on_machine(&self.machines[0], commands)?;
            let lines = output.lines();
            let tokens = lines.filter_map(|line| line.strip_prefix("hepto-node join "));
            self.tokens.extend(tokens.map(str::to_owned));
            Ok(output)
        } else if step.is_command("join") {
            let token = self.tokens.pop_front().ok_or("no join token")?;
            self.add_node(&commands.replace("TOKEN", &token))
        } else if step.is_command("ingress enable") && self.nodes.len() == 1 {
            Ok(tutorial.set_up_ingress(&self.nodes[0], &[TOKEN_PROMPT]))
        } else if step.is_command("ingress enable") {
            wait_for_opt_in(&self.nodes[0], "grumpy sleepy");
            self.confirm(commands)
        } else if step.is_command("kubectl apply") {
            Ok(tutorial.deploy(&self.nodes[0]))
        } else if commands.contains("installer-password") {
            tutorial.set_up_wordpress(&self.nodes[0])
        } else if step.is_command("volume rehearse") {
            self.confirm(commands)
        } else {
            self.on_machine(&self.machines[0], commands)
        }
    }

    fn create(&mut self, commands: &str) -> Result<String, String> {
        let commands = commands.replace("RECIPIENT", &self.recipient);
        let commands = commands.replace("create acides", &format!("create {}", self.lab.cluster));
        let output = self.add_node(&commands)?;
        // With systemd, `create` waits for this.
        run_cli(&self.nodes[0], &["wait", "--for=ready", "--timeout=10m"])?;
        Ok(output)
    }

    /// Runs `create` or `join` on the next machine, and starts the node in place of systemd.
    fn add_node(&mut self, commands: &str) -> Result<String, String> {
        let machine = &self.machines[self.nodes.len()];
        let name = NODES[self.nodes.len()];
        let node = machine.node(name);
        let output = self.on_machine(machine, &with_lab_options(commands, &node))?;
        install_images(&node);
        self.nodes.push(machine.start(name));
        Ok(output)
    }

    /// Runs `takeover` on a new machine, and returns the master that it has started.
    pub fn rebuild(&self, machine: &Machine<'_>, step: &Step) -> Result<Node, String> {
        let master = machine.node(NODES[0]);
        let commands = self.adapt(&with_lab_options(&step.commands, &master));
        let shell = &self.tutorial.shell;
        let space = machine.home.space();
        let output = thread::scope(|scope| {
            let command = scope.spawn(|| shell.try_run(space, &commands));
            // k3s unpacks itself long before it imports images.
            let has_started = || data_dir(&master).join("data").exists();
            wait_for(|| {
                ensure(
                    has_started() || command.is_finished(),
                    "k3s has not started",
                )
            })?;
            if has_started() {
                install_images(&master);
            }
            command.join().expect("the command does not panic")
        })?;
        let output = self.as_on_page(&output);
        println!("$ {}\n{output}", step.commands);
        step.check_output(&output)?;
        // The options replace them.
        ensure(!output.contains("W-TAKEOVER-SETTINGS"), output)?;
        Ok(master)
    }

    /// Runs a block on the master's terminal, and replies `y` to its prompt.
    fn confirm(&self, commands: &str) -> Result<String, String> {
        let script = self.tutorial.shell.script(commands);
        on_terminal(self.machines[0].home.space(), &script, &[CONFIRMATION])
    }

    fn on_machine(&self, machine: &Machine<'_>, commands: &str) -> Result<String, String> {
        let shell = &self.tutorial.shell;
        shell.try_run(machine.home.space(), &self.adapt(commands))
    }

    /// A reader sees stderr too.
    fn adapt(&self, commands: &str) -> String {
        format!("exec 2>&1\n{}", commands.replace(DISK, &self.disk))
    }

    fn as_on_page(&self, output: &str) -> String {
        let output = output.replace(&self.disk, DISK);
        output.replace(&self.lab.cluster, "acides")
    }
}

fn with_lab_options(command: &str, node: &Node) -> String {
    format!(
        "{command} --yes --out={} --storage={} --k3s={}",
        node.config.parent().expect("a directory").display(),
        node.spec.storage.display(),
        this_k3s().display()
    )
}

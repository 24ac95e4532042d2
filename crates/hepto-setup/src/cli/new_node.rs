//! The steps that `create`, `join` and `takeover` share: plan the node, write its files, check and start it.
//!
//! Running the same command again continues after a failure at any step. An existing config is
//! the starting point, and only keys that a new option or a new token changes are rewritten.

pub(super) mod pods;
mod start;
mod uplink_check;

use std::fmt::Write as _;
use std::io::{self, IsTerminal};
use std::net::{IpAddr, Ipv4Addr};
use std::path::PathBuf;

use anyhow::Context;
use clap::Args;
use clap::builder::{PossibleValue, PossibleValuesParser, TypedValueParser};
use hepto_base::name::{ClusterName, NodeName};
use hepto_config::{DEFAULT_PORT, Mode};
use hepto_control::node_selection::Target;
use hepto_control::state;
use hepto_control::terminal::print;
use hepto_diagnostic::{Diagnostic, Exit, diagnostic};
use hepto_k3s::acquire::EMBEDDED;
use hepto_membership::join_token::InheritedSettings;
use hepto_net::{Connection, arp};
use ipnet::IpNet;
use toml::{Table, Value};

pub(super) use self::start::wait_for;
pub(super) use self::uplink_check::{exit_on_interrupt, print_problems};
use crate::proposal::{self, Proposal};
use crate::systemd::CONFIG_DIR;
use crate::{
    Address, Draft, Files, INGRESS_QUESTION, LocalNodes, Machine, Options, Plan, Progress,
    Redeemed, Reply, UPGRADES_QUESTION, apply_changes, cluster_networks, fill_in,
    parse_backup_space, prompt, summary,
};

/// Keys that a draft supplies by itself. They are added to an existing config that lacks them.
const REQUIRED_KEYS: [(&str, &str); 2] = [("cluster", "overlay_key_file"), ("k3s", "version")];

/// Options that override what is detected.
#[derive(Debug, Clone, Args)]
pub struct SetupArgs {
    /// Do not prompt: accept what is detected or given here
    #[arg(long)]
    pub yes: bool,
    /// The interface that leads to your router
    #[arg(long, value_name = "NAME")]
    pub interface: Option<String>,
    /// How the node attaches to that interface; detected by default
    #[arg(long, value_parser = mode_parser())]
    pub mode: Option<Mode>,
    /// The node's own address, which no other device has; one for IPv4, one for IPv6
    #[arg(long, value_name = "ADDRESS")]
    pub address: Vec<Address>,
    /// Your router's address; one for IPv4, one for IPv6
    #[arg(long, value_name = "ADDRESS")]
    pub gateway: Vec<IpAddr>,
    /// The UDP port that the other nodes reach
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..))]
    pub port: Option<u16>,
    /// The folder in which the node creates a subfolder for its data
    #[arg(long, value_name = "DIR")]
    pub storage: Option<PathBuf>,
    /// A folder on a second, large disk, for claims of the storage class `bulk`
    #[arg(long, value_name = "DIR")]
    pub bulk_storage: Option<PathBuf>,
    /// Keep volumes in plain folders, even where large databases then get no consistent backups
    #[arg(long)]
    pub no_volume_image: bool,
    /// Disk space to offer for backups of volumes in other homes, such as 200G; with --yes, none by default
    #[arg(long, value_name = "SIZE", value_parser = parse_backup_space)]
    pub backup_space: Option<String>,
    /// Let visitors reach the cluster's websites through this node, on TCP ports 80 and 443
    #[arg(long)]
    pub ingress: bool,
    /// Let the administrator upgrade k3s on this node, with `cluster upgrade`
    #[arg(long)]
    pub cluster_upgrades: bool,
    /// Where to write the config file and the keys
    #[arg(long, value_name = "DIR", default_value = CONFIG_DIR)]
    pub out: PathBuf,
}

/// Parses `--mode`, and supplies the help text of each value.
pub(super) fn mode_parser() -> impl TypedValueParser<Value = Mode> {
    let value = |mode: Mode, help: &'static str| PossibleValue::new(mode.name()).help(help);
    PossibleValuesParser::new([
        value(
            Mode::Ipvlan,
            "The node has its own IP addresses and shares the machine's MAC address",
        ),
        value(
            Mode::Macvlan,
            "The node has its own IP addresses and MAC address",
        ),
        value(Mode::Nat, "The node shares the machine's IP addresses"),
    ])
    .map(|name| Mode::from_name(&name).expect("clap accepts only the names above"))
}

/// What differs between the commands.
pub struct Request {
    pub cluster: ClusterName,
    pub node: NodeName,
    pub is_master: bool,
    /// For `takeover`: further settings, from the lost master and the local agent.
    pub taken_over: Option<Table>,
    /// From the options of `create`, or from the join token.
    pub settings: InheritedSettings,
    pub anchors: Vec<String>,
    pub k3s_binary: Option<PathBuf>,
    pub snapshot_recipient: Option<String>,
    /// The cluster can be reached over IPv6 only.
    pub needs_ipv6: bool,
}

/// A config that existed before this run.
struct Existing {
    text: String,
    /// The draft that describes it; edits are the difference from this.
    draft: Table,
}

/// A node that is being set up.
pub struct NewNode {
    pub settings: InheritedSettings,
    pub plan: Plan,
    pub files: Files,
    pub progress: Progress,
    pub local_nodes: LocalNodes,
    taken_over: Option<Table>,
    is_master: bool,
    needs_ipv6: bool,
    existing: Option<Existing>,
    connections: Vec<Connection>,
    /// Options that are not in the config yet.
    options: Options,
    yes: bool,
}

impl NewNode {
    /// Combines the request with what earlier runs have left.
    ///
    /// # Errors
    /// `E-SETUP-TAKEN` if the config file is another node's.
    pub fn new(request: Request, args: SetupArgs) -> anyhow::Result<NewNode> {
        let folder = std::path::absolute(&args.out)?;
        let files = Files::new(&folder, request.cluster, request.node, request.is_master);
        let local_nodes = LocalNodes::read(&folder, &files.config);
        let options = Options {
            interface: args.interface,
            mode: args.mode,
            addresses: args.address,
            gateways: args.gateway,
            port: args.port,
            storage: args.storage.map(std::path::absolute).transpose()?,
            bulk_storage: args.bulk_storage.map(std::path::absolute).transpose()?,
            volume_image: args.no_volume_image.then_some(false),
            anchors: request.anchors,
            k3s_binary: request.k3s_binary,
            backup_space: args.backup_space,
            snapshot_recipient: request.snapshot_recipient,
            snapshots: None,
            ingress: args.ingress.then_some(true),
            cluster_upgrades: args.cluster_upgrades.then_some(true),
        };
        let mut new = NewNode {
            plan: Plan::new(request.is_master, local_nodes.free_port(DEFAULT_PORT)),
            progress: Progress {
                options: options.clone(),
                settings: request.settings.to_table(),
                ..Progress::default()
            },
            settings: request.settings,
            is_master: request.is_master,
            taken_over: request.taken_over,
            needs_ipv6: request.needs_ipv6,
            existing: None,
            connections: hepto_net::connections().map_err(Diagnostic::from)?,
            yes: args.yes,
            files,
            local_nodes,
            options,
        };
        if let Some(config) = new.files.existing_config()? {
            new.resume(&config)?;
        }
        Ok(new)
    }

    /// Starts from an existing config, and keeps only the inputs that are new in this run.
    fn resume(&mut self, config: &Table) -> io::Result<()> {
        let requested = std::mem::replace(&mut self.settings, InheritedSettings::of(config));
        if self.is_master {
            // They are part of the plan.
            self.settings.remove("cluster.anchors");
        }
        self.plan = Plan::from_config(config, self.is_master);
        self.files.follow(config);
        let has_setting = |section, key| {
            config
                .get(section)
                .is_some_and(|table| table.get(key).is_some())
        };
        let mut draft = self.draft_table();
        for (section, key) in REQUIRED_KEYS {
            if !has_setting(section, key)
                && let Some(Value::Table(settings)) = draft.get_mut(section)
            {
                settings.remove(key);
            }
        }
        let text = hepto_config::read_text(&self.files.config)?;
        self.existing = Some(Existing { text, draft });
        // The plan has only this home's anchors.
        let others = InheritedSettings::of(&self.taken_over.clone().unwrap_or_default());
        if let Some(anchors) = &mut self.plan.anchors {
            anchors.retain(|anchor| others.texts("cluster.anchors").all(|other| other != anchor));
        }
        let earlier = Progress::read(&self.files.config);
        let applied = earlier
            .as_ref()
            .map(|earlier| InheritedSettings::of(&earlier.settings));
        let current = std::mem::take(&mut self.settings);
        // The default key file may be that of another node on this machine.
        let has_keys =
            has_setting("cluster", "overlay_key_file") && self.files.has_key(&self.files.overlay);
        self.settings = match (self.is_master, applied) {
            (true, applied) => {
                let changed = requested.changed_since(&applied.unwrap_or_default());
                if changed.get("k3s.version").is_some() {
                    self.plan.k3s_binary = None;
                }
                current.with(changed)
            }
            (false, Some(applied)) => current.merge(&applied, &requested),
            (false, None) if has_keys => current,
            // The owner has prepared this config before the first `join`.
            (false, None) => requested.with(current),
        };
        let Some(earlier) = earlier else {
            self.progress.redeemed = (has_keys && !self.is_master).then(|| Redeemed {
                token: None,
                storage: self.plan.storage.clone(),
            });
            return Ok(());
        };
        self.progress.redeemed = earlier.redeemed.clone();
        self.resume_options(&earlier);
        Ok(())
    }

    /// Drops the options that are in the config already, and decides what is detected again.
    fn resume_options(&mut self, earlier: &Progress) {
        let all = std::mem::take(&mut self.options);
        self.options = all.changed_since(&earlier.options);
        if self.options.interface.is_some() {
            // Another interface starts from scratch.
            self.options.mode = all.mode;
            self.options.addresses = all.addresses;
            self.options.gateways = all.gateways;
        }
        self.plan.named_anchors = all.anchors;
        // The machine may have moved since. Until the node has run, nothing depends on what was
        // detected then, so it is detected again unless the owner has edited it.
        let has_run = state::fingerprint_file(&self.files.config).exists();
        if !has_run || self.options != Options::default() {
            self.plan.are_anchors_detected |= earlier.detected_anchors == self.plan.anchors;
        }
        if let Some(uplink) = self.plan.uplink()
            && !has_run
            && earlier.detected_uplink == Some(Draft::uplink_table(uplink))
        {
            let mut connected = self
                .connections
                .iter()
                .map(|connection| &connection.interface);
            let is_connected = connected.any(|interface| interface.has_name(&uplink.interface));
            self.options.interface = all
                .interface
                .or(is_connected.then(|| uplink.interface.clone()));
            self.plan.forget_uplink();
        }
    }

    /// Warns that a running node does not take new options.
    pub fn warn_about_ignored_options(&self) {
        if self.options != Options::default() {
            eprintln!(
                "{} is running, so its settings stay as they are. To apply new options, stop it and run this command again.",
                self.files.node
            );
        }
    }

    /// Selects this node for other commands.
    pub fn target(&self) -> Target {
        Target {
            config: Some(self.files.config.clone()),
            node: None,
        }
    }

    /// Whether the node is already running or starting, after an earlier run.
    pub fn is_running(&self) -> bool {
        let directory = self.plan.storage.join(self.files.node.as_str());
        self.existing.is_some() && state::lock::holder(&directory, None).is_some()
    }

    /// Whether this run creates the config file.
    pub fn is_first_run(&self) -> bool {
        self.existing.is_none()
    }

    /// Completes the plan, shows it with the config, and lets the owner change it. Returns `false`
    /// if they cancel.
    ///
    /// # Errors
    /// `E-SETUP-ASK` without a terminal and without `--yes`; those of [`Plan::resolve`].
    pub fn choose(&mut self) -> anyhow::Result<bool> {
        // A script gets only what it specifies, and an existing config keeps its settings.
        let mut proposal = if self.asks_for_offers() && self.is_first_run() {
            Proposal::new(self.is_master)
        } else {
            Proposal::default()
        };
        loop {
            self.plan = self.with_machine(|machine| self.plan.resolve(&self.options, machine))?;
            self.files.check_storage(&self.plan.storage)?;
            proposal.apply(&mut self.plan, &self.options, &self.files)?;
            print(self.overview()?.as_bytes())?;
            print(proposal.explanation(&self.plan, &self.files).as_bytes())?;
            match self.reply()? {
                Reply::Accept => break,
                Reply::Cancel => return Ok(false),
                Reply::Change(options) => self.options = *options,
            }
        }
        self.files.make_storage(&self.plan.storage)?;
        proposal.accept(&self.plan, &self.files)?;
        Ok(true)
    }

    fn asks_for_offers(&self) -> bool {
        !self.yes
            && io::stdin().is_terminal()
            && self.settings.is_k3s_enabled()
            && self.taken_over.is_none()
    }

    /// Prints what the owner still has to do to protect the cluster's data.
    pub fn print_protection(&self) -> io::Result<()> {
        if !self.settings.is_k3s_enabled() {
            return Ok(());
        }
        if let Some(instructions) = proposal::key_instructions(&self.files) {
            print(instructions.as_bytes())?;
        }
        for warning in proposal::warnings(&self.plan, &self.files, self.is_master) {
            eprintln!("\nwarning: {warning}");
        }
        Ok(())
    }

    fn overview(&self) -> anyhow::Result<String> {
        let files = &self.files;
        let mut text = format!("{} in {}:\n\n", files.node, files.cluster);
        text += &summary(
            &self.plan,
            files.node.as_str(),
            self.settings.is_k3s_enabled(),
        );
        let _ = writeln!(text, "\nIts config, {}:\n", files.config.display());
        for line in self.config_text()?.lines() {
            let _ = writeln!(text, "{}", format!("    {line}").trim_end());
        }
        Ok(text + "\n")
    }

    fn reply(&self) -> anyhow::Result<Reply> {
        if self.yes {
            return Ok(Reply::Accept);
        }
        if !io::stdin().is_terminal() {
            return Err(diagnostic!(E_SETUP_ASK).with_exit(Exit::Usage).into());
        }
        let asks_for_offers = self.asks_for_offers();
        if asks_for_offers && self.plan.ingress.is_none() {
            print(INGRESS_QUESTION.as_bytes())?;
        }
        let is_pinned = self.plan.k3s_binary.is_some() || self.settings.get("k3s.sha256").is_some();
        if asks_for_offers && !is_pinned && self.plan.cluster_upgrades.is_none() {
            print(UPGRADES_QUESTION.as_bytes())?;
        }
        let names = self
            .connections
            .iter()
            .map(|connection| connection.interface.name.as_str());
        let names: Vec<&str> = names.collect();
        let mut input = io::stdin().lock();
        let mut output = io::stdout();
        Ok(prompt(&names, self.is_master, &mut input, &mut output)?)
    }

    fn with_machine<T>(&self, use_it: impl FnOnce(&Machine<'_>) -> T) -> T {
        let probe_unused = |batch: &[Ipv4Addr], interface: &str| {
            // The kernel's ARP table does not know alternative interface names.
            let mut all = self
                .connections
                .iter()
                .map(|connection| &connection.interface);
            let found = all.find(|candidate| candidate.has_name(interface));
            arp::unanswered(batch, found.map_or(interface, |found| &found.name))
        };
        use_it(&Machine {
            connections: &self.connections,
            local_nodes: &self.local_nodes,
            names: [self.files.cluster.as_str(), self.files.node.as_str()],
            needs_ipv6: self.needs_ipv6,
            probe_unused: &probe_unused,
        })
    }

    fn with_draft<T>(&self, use_it: impl FnOnce(Draft<'_>) -> T) -> T {
        let mut settings = self.settings.clone();
        let needs_version = settings.is_k3s_enabled() && settings.get("k3s.version").is_none();
        if self.plan.k3s_binary.is_some() {
            for download in ["k3s.version", "k3s.sha256", "k3s.mirror"] {
                settings.remove(download);
            }
        } else if needs_version && EMBEDDED.is_none() {
            settings.set("k3s.version", hepto_config::default_k3s());
        }
        if self.is_master
            && self.taken_over.is_none()
            && self.is_first_run()
            && let Some(uplink) = self.plan.uplink()
            && let Some(route) = self.with_machine(|machine| machine.route(&uplink.interface, true))
            && let IpNet::V4(home) = route.network
        {
            cluster_networks::avoid(&mut settings, &self.files.cluster, home);
        }
        use_it(Draft {
            settings: &settings,
            plan: &self.plan,
            files: &self.files,
        })
    }

    fn draft_table(&self) -> Table {
        let mut table = self.with_draft(|draft| draft.table());
        if let Some(extra) = &self.taken_over {
            fill_in(&mut table, extra);
            // The owner's choice overrides the draft's default.
            if let Some(access) = extra
                .get("network")
                .and_then(|network| network.get("lan_access"))
            {
                table["network"]["lan_access"] = access.clone();
            }
        }
        table
    }

    fn config_text(&self) -> anyhow::Result<String> {
        let text = self.with_draft(|draft| match &self.existing {
            None => apply_changes(&draft.text(), &draft.table(), &self.draft_table()),
            Some(existing) => apply_changes(&existing.text, &existing.draft, &self.draft_table()),
        });
        let config = self.files.config.display();
        text.with_context(|| {
            format!("cannot update {config}; see: hepto-node config check {config}")
        })
    }

    /// Writes the config and the progress file.
    pub fn save(&mut self) -> anyhow::Result<()> {
        let detected = self.plan.uplink().filter(|uplink| uplink.is_detected);
        self.progress.detected_uplink = detected.map(Draft::uplink_table);
        self.progress.detected_anchors = if self.plan.are_anchors_detected {
            self.plan.anchors.clone()
        } else {
            None
        };
        Ok(self
            .files
            .write_config(&self.config_text()?, &self.progress)?)
    }

    /// Like [`NewNode::save`], for a running node: options of this run are not applied to it.
    pub fn save_while_running(&mut self) -> anyhow::Result<()> {
        let earlier = Progress::read(&self.files.config).unwrap_or_default();
        self.progress.options = earlier.options;
        self.save()
    }
}

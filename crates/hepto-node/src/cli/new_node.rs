//! What `join` and `create` have in common: a new node's place, its files and its start. An attempt that failed half-way is gone on
//! with by the same command.

use std::fmt::Write as _;
use std::io::{self, IsTerminal};
use std::net::{IpAddr, Ipv4Addr};
use std::path::PathBuf;
use std::time::{Duration, Instant};

use clap::Args;
use hepto_k3s::acquire::EMBEDDED;
use hepto_mesh::name::{ClusterName, NodeName};
use hepto_net::{Connection, Interface, arp};

use super::wait::{Goal, wait};
use super::{Target, preflight, print};
use crate::config::{self, DEFAULT_STORAGE, Gateway};
use crate::fault::{Exit, Fault};
use crate::invitation::Settings;
use crate::preflight::Level;
use crate::secret::quote;
use crate::setup::{
    Address, Draft, Files, Found, Neighbours, Place, Reply, Wish, anchor, ask, summary,
};
use crate::state;
use crate::systemd::{self, CONFIGS, systemctl};

/// What was found wrong on a kernel without ipvlan.
const NO_IPVLAN: &str = "E-NET-IPVLAN";

/// What is over sooner is no news.
const WORTH_TELLING: Duration = Duration::from_secs(3);

/// What the owner wants in place of what is found.
#[derive(Debug, Args)]
pub struct PlaceArgs {
    /// Do not ask: all is well as it is found, or as it stands here
    #[arg(long)]
    pub yes: bool,
    /// The interface that leads to your router
    #[arg(long, value_name = "NAME")]
    pub interface: Option<String>,
    /// The node's address in your home's network, which no other device has; one for IPv4, one for IPv6
    #[arg(long, value_name = "ADDRESS")]
    pub address: Vec<Address>,
    /// Your router's address; one for IPv4, one for IPv6
    #[arg(long, value_name = "ADDRESS")]
    pub gateway: Vec<IpAddr>,
    /// The UDP port that the other nodes reach
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..))]
    pub port: Option<u16>,
    /// The folder for the node's data, which makes one of its own there
    #[arg(long, value_name = "DIR")]
    pub storage: Option<PathBuf>,
    /// Where to write the config file and the keys
    #[arg(long, value_name = "DIR", default_value = CONFIGS)]
    pub out: PathBuf,
}

/// A node that is about to be.
pub struct NewNode {
    pub cluster: ClusterName,
    pub node: NodeName,
    /// What it has in common with the cluster's other nodes.
    pub settings: Settings,
    pub files: Files,
    /// Whether its cluster begins with it.
    pub founds: bool,
    /// The machine's other nodes.
    pub neighbours: Neighbours,
    program: Option<PathBuf>,
    wish: Wish,
    yes: bool,
}

impl NewNode {
    /// The node of these names, with what an earlier attempt has left of it. The settings of a cluster that is founded are the
    /// earlier ones, but for those that stand here; one that is joined has its own. `k3s` is a program of this machine's.
    ///
    /// # Errors
    /// `E-SETUP-TAKEN` where another node has its file.
    pub fn new(
        names: (ClusterName, NodeName),
        settings: Settings,
        founds: bool,
        k3s: Option<PathBuf>,
        args: PlaceArgs,
    ) -> anyhow::Result<NewNode> {
        let (cluster, node) = names;
        let folder = std::path::absolute(&args.out)?;
        let files = Files::new(&folder, &cluster, &node, founds);
        let earlier = files.earlier()?.unwrap_or_default();
        let program = earlier.get("k3s").and_then(|k3s| k3s.get("binary"));
        let program = k3s.or_else(|| program?.as_str().map(PathBuf::from));
        // Who founds a cluster may want a release now.
        let program = program.filter(|_| !founds || settings.get("k3s.version").is_none());
        let mut settings = match founds {
            true => Settings::of(&earlier).with(settings),
            false => settings,
        };
        if founds {
            // They follow from its place.
            settings.remove("cluster.anchors");
        }
        if program.is_some() {
            for download in ["k3s.version", "k3s.sha256", "k3s.mirror"] {
                settings.remove(download);
            }
        } else if has_k3s(&settings) && settings.get("k3s.version").is_none() && EMBEDDED.is_none()
        {
            settings.set("k3s.version", config::default_k3s());
        }
        let gateway = |via| Gateway { via, onlink: false };
        let now = Wish {
            interface: args.interface,
            addresses: args.address,
            gateways: args.gateway.into_iter().map(gateway).collect(),
            port: args.port,
            storage: args.storage,
            ..Wish::default()
        };
        Ok(NewNode {
            neighbours: Neighbours::read(&folder, &files.config),
            wish: Wish::of(&earlier).with(now),
            yes: args.yes,
            cluster,
            node,
            settings,
            files,
            founds,
            program,
        })
    }

    /// The same with these anchors, if there are any.
    pub fn found_at(&mut self, anchors: Vec<String>) {
        let wish = std::mem::take(&mut self.wish);
        self.wish = wish.with(Wish {
            anchors,
            ..Wish::default()
        });
    }

    /// Whether k3s will run in it.
    pub fn has_k3s(&self) -> bool {
        has_k3s(&self.settings)
    }

    /// How other commands name it.
    pub fn target(&self) -> Target {
        Target {
            config: Some(self.files.config.clone()),
            node: None,
        }
    }

    /// Whether it runs already, or is about to, from an earlier attempt.
    pub fn runs(&self) -> bool {
        let storage = self.wish.storage.as_deref();
        let storage = storage.unwrap_or(DEFAULT_STORAGE.as_ref());
        let lock = state::lock(&storage.join(self.node.as_str()));
        lock.is_err_and(|fault| fault.exit == Exit::AlreadyRunning)
    }

    /// Finds where the node can live, shows it with the config, and lets the owner change it. `None` when he wants none of it.
    ///
    /// # Errors
    /// `E-SETUP-ASK` without a terminal and without `--yes`; what is missing on the machine.
    pub fn choose(&mut self) -> anyhow::Result<Option<Place>> {
        let connections = hepto_net::connections().map_err(Fault::from)?;
        loop {
            let place = self.find(&connections)?;
            let mut text = format!("{} in {}:\n\n", self.node, self.cluster);
            text += &summary(&place, self.node.as_str());
            let _ = writeln!(text, "\nIts config, {}:\n", self.files.config.display());
            for line in self.text(&place)?.lines() {
                let _ = writeln!(text, "{}", format!("    {line}").trim_end());
            }
            print((text + "\n").as_bytes())?;
            if self.yes {
                self.files.make_storage(&place.storage)?;
                return Ok(Some(place));
            }
            if !io::stdin().is_terminal() {
                return Err(
                    Fault::new("E-SETUP-ASK", "there is no terminal on which to ask")
                        .fix("if all of this is right, say --yes")
                        .exit(Exit::Usage)
                        .into(),
                );
            }
            let names = connections.iter().map(|it| it.interface.name.as_str());
            let names: Vec<&str> = names.collect();
            match ask(
                &names,
                self.founds,
                &mut io::stdin().lock(),
                &mut io::stdout(),
            )? {
                Reply::Good => {
                    self.files.make_storage(&place.storage)?;
                    return Ok(Some(place));
                }
                Reply::Stop => return Ok(None),
                Reply::Change(now) => self.wish = std::mem::take(&mut self.wish).with(now),
            }
        }
    }

    fn find(&self, connections: &[Connection]) -> Result<Place, Fault> {
        let silent = |asked: &[Ipv4Addr], interface: &str| {
            // The kernel's table has no alternative names.
            let names = connections.iter().map(|it| &it.interface);
            let own = names.into_iter().find(|it| it.is_called(interface));
            arp::silent(asked, own.map_or(interface, |own| &own.name))
        };
        let found = Found {
            connections,
            neighbours: &self.neighbours,
            names: [self.cluster.as_str(), self.node.as_str()],
            founds: self.founds,
            silent: &silent,
        };
        let place = Place::find(&self.wish, &found)?;
        self.files.expect_own(&place.storage)?;
        Ok(place)
    }

    /// The config for a place, with what its owner has written into an earlier one.
    fn text(&self, place: &Place) -> anyhow::Result<String> {
        let draft = Draft {
            cluster: &self.cluster,
            node: &self.node,
            settings: &self.settings,
            place,
            files: &self.files,
            k3s: self.program.as_deref(),
        };
        let text = config::redraft(&draft.text(), &self.files.config, Draft::speaks_of);
        text.map_err(|report| anyhow::anyhow!("{report}"))
    }

    /// Writes the config and tries what the node needs, with what is wrong on standard output. The keys are there.
    ///
    /// # Errors
    /// `E-SETUP-PREFLIGHT` when the node cannot run here yet.
    pub fn try_out(&mut self, mut place: Place) -> anyhow::Result<()> {
        eprintln!("Trying what the node needs; this takes ten to thirty seconds.");
        loop {
            self.files.write_config(&self.text(&place)?)?;
            let read = super::config::read(&self.files.config);
            let Ok((config, warnings)) = read else {
                return Err(self.unfit().exit(Exit::BadConfig).into());
            };
            let mut report = preflight::look(&config, &warnings)?;
            // An access point takes no second hardware address, which a macvlan has.
            let is_wireless = Interface::is_wireless("/sys".as_ref(), &place.interface);
            if report.has(NO_IPVLAN) && place.mode.is_none() && !is_wireless {
                place.mode = Some("macvlan".to_owned());
                continue;
            }
            if self.founds && self.wish.anchors.is_empty() {
                // IPv4 finds this home by what the router says.
                let anchors = place.anchors.get_or_insert_default();
                anchors.extend(report.endpoints().filter(|it| it.is_ipv4()).map(anchor));
                self.files.write_config(&self.text(&place)?)?;
            }
            // There is nobody yet whom the first node could reach.
            report.findings.retain(|found| {
                found.level != Level::Ok && !(self.founds && found.check.starts_with("anchor."))
            });
            if !report.findings.is_empty() {
                print(report.text().as_bytes())?;
            }
            return match report.passed {
                true => Ok(()),
                false if report.interrupted() => Err(self.unfit().exit(Exit::Interrupted).into()),
                false => Err(self.unfit().into()),
            };
        }
    }

    fn unfit(&self) -> Fault {
        let what = format!("{} cannot run on this machine yet", self.node);
        Fault::new("E-SETUP-PREFLIGHT", what)
            .fix("fix what stands above, then run the same command again: it goes on from here")
    }

    /// Starts the node, now and with the machine. `false` where only its owner can.
    ///
    /// # Errors
    /// `E-SETUP-START` when systemd cannot.
    pub fn start(&self) -> Result<bool, Fault> {
        let Some(unit) = systemd::unit(&self.files.config) else {
            return Ok(false);
        };
        systemctl(&["enable", "--now", &unit]).map_err(|why| {
            let fix =
                format!("journalctl -u {unit} -n 30 says why; then run the same command again");
            Fault::new(
                "E-SETUP-START",
                format!("systemd does not start {unit}: {why}"),
            )
            .fix(fix)
        })?;
        Ok(true)
    }

    /// The commands of a machine without systemd.
    pub fn by_hand(&self) -> String {
        let config = quote(&self.files.config);
        format!(
            "All is there but the start: no systemd starts nodes on this machine. This starts it; have it run whenever the machine does:\n\n    \
             hepto-node run --config {config}\n"
        )
    }

    /// Waits, and tells what for.
    ///
    /// # Errors
    /// `E-SETUP-WAIT` (exit code 3) when the time is over.
    pub fn wait(&self, goal: Goal, limit: Duration) -> anyhow::Result<()> {
        let (mut last, mut since, mut told) = (String::new(), Instant::now(), false);
        let missing = wait(&self.target(), goal, limit, |missing| {
            // Its figures change by themselves.
            let words: String = missing.chars().filter(|c| !c.is_ascii_digit()).collect();
            if words != last {
                (last, since, told) = (words, Instant::now(), false);
            }
            if !told && since.elapsed() > WORTH_TELLING {
                eprintln!("Waiting: {missing}");
                told = true;
            }
        })?;
        match missing {
            None => Ok(()),
            Some(missing) => {
                let what = format!("{} runs, but: {missing}", self.node);
                Err(Fault::new("E-SETUP-WAIT", what)
                    .fix("it goes on trying by itself; hepto-node status says what is wrong, and the fix")
                    .exit(Exit::NotReady)
                    .into())
            }
        }
    }
}

fn has_k3s(settings: &Settings) -> bool {
    settings.get("k3s.enabled") != Some(&false.into())
}

//! `hepto-node notify`.

use std::io;
use std::process::ExitCode;
use std::time::Duration;

use clap::{Args, Subcommand};
use hepto_base::Seconds;
use hepto_control::node_selection::{self, Target};
use hepto_control::terminal::{confirm, has_terminal, print_report};
use hepto_diagnostic::diagnostic;
use hepto_notify::{Command, Endpoint, ListedMute, NotifyReport};

/// Enough for a test in which every target hangs.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(600);

const URLS: &str = "URLs:
  ntfy     https://ntfy.sh/TOPIC
           ntfy+https://TOKEN@example.org/TOPIC
  Matrix   matrix+https://TOKEN@example.org/#ROOM:example.org
  Email    smtp://USER:PASSWORD@example.org?from=ADDRESS&to=ADDRESS
           smtps://... for port 465
  Discord  https://discord.com/api/webhooks/ID/TOKEN
  Telegram https://api.telegram.org/botTOKEN/sendMessage?chat_id=ID
  Webhook  any other https:// URL: Mattermost, Slack, Gotify";

/// Subcommands of `notify`.
#[derive(Debug, Subcommand)]
pub enum NotifyCommand {
    /// Send the cluster's problems to ntfy, Matrix, email, Discord, Telegram or a webhook
    #[command(after_help = URLS)]
    Add {
        #[command(flatten)]
        args: UrlArgs,
        /// The language of the messages
        #[arg(long, default_value = "en", value_parser = ["en", "fr"])]
        language: String,
        /// The agents that store the URLs and send messages, besides the masters
        #[arg(long, value_name = "NODES", value_delimiter = ',')]
        senders: Option<Vec<String>>,
        /// Approve the suggested agent without a prompt
        #[arg(long)]
        yes: bool,
    },
    /// Show the targets, the senders and delivery failures
    List(CommonArgs),
    /// Remove a target or the heartbeat
    Remove {
        /// Its name in `notify list`
        name: String,
        #[command(flatten)]
        common: CommonArgs,
    },
    /// Send a test message to every target, from every sender
    Test(CommonArgs),
    /// Request a URL every ten minutes, so that a monitor notices the loss of all senders
    Heartbeat(UrlArgs),
    /// Send no messages about a node or a problem for a while
    Mute {
        /// A node, an application, NAMESPACE/NAME, a site, or a message code
        subject: String,
        /// When messages resume, such as 2h or 3d
        #[arg(long = "for", value_name = "TIME", value_parser = parse_mute_duration)]
        duration: Duration,
        #[command(flatten)]
        common: CommonArgs,
    },
    /// End a mute early
    Unmute {
        /// Its subject in `notify list`
        subject: String,
        #[command(flatten)]
        common: CommonArgs,
    },
    /// Replace the agents that store the URLs and send messages
    Senders {
        /// Their names, or '' for none
        #[arg(required = true, value_delimiter = ',')]
        nodes: Vec<String>,
        #[command(flatten)]
        common: CommonArgs,
    },
}

/// Options of all subcommands.
#[derive(Debug, Args)]
pub struct CommonArgs {
    #[command(flatten)]
    target: Target,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

/// A new target.
#[derive(Debug, Args)]
pub struct UrlArgs {
    /// The URL; `-` reads it from standard input, which keeps it out of the shell's history
    url: String,
    /// Store the URL without testing it
    #[arg(long)]
    no_test: bool,
    #[command(flatten)]
    common: CommonArgs,
}

/// Runs the subcommand.
pub fn run(subcommand: NotifyCommand) -> anyhow::Result<ExitCode> {
    let mut command = Command::default();
    let common = match subcommand {
        NotifyCommand::Add {
            args,
            language,
            senders,
            yes,
        } => {
            command.add = Some(read_url(args.url)?);
            command.test = !args.no_test;
            command.french = language == "fr";
            command.senders = senders;
            if command.senders.is_none() {
                command.senders = approve_sender(&args.common.target, yes)?;
            }
            args.common
        }
        NotifyCommand::Heartbeat(args) => {
            command.add = Some(read_url(args.url)?);
            command.test = !args.no_test;
            command.heartbeat = true;
            args.common
        }
        NotifyCommand::List(common) => common,
        NotifyCommand::Remove { name, common } => {
            command.remove = Some(name);
            common
        }
        NotifyCommand::Test(common) => {
            command.test = true;
            common
        }
        NotifyCommand::Mute {
            subject,
            duration,
            common,
        } => {
            let remaining_s = Seconds(duration.as_secs());
            command.mute = Some(ListedMute {
                subject,
                remaining_s,
            });
            common
        }
        NotifyCommand::Unmute { subject, common } => {
            command.mute = Some(ListedMute {
                subject,
                remaining_s: Seconds(0),
            });
            common
        }
        NotifyCommand::Senders { nodes, common } => {
            command.senders = Some(nodes);
            common
        }
    };
    let report = request(&common.target, command.clone())?;
    print_report(common.json, &report, || report.text())?;
    if command.test && command.add.is_none() && !report.problems.is_empty() {
        return Ok(ExitCode::FAILURE);
    }
    if command.test {
        eprintln!("The test was delivered.");
    }
    Ok(ExitCode::SUCCESS)
}

fn parse_mute_duration(text: &str) -> Result<Duration, String> {
    match hepto_base::units::parse_duration(text) {
        Ok(duration) if duration.as_secs() >= 60 => Ok(duration),
        _ => Err("write a time of at least a minute, such as 2h or 3d".into()),
    }
}

fn read_url(mut url: String) -> anyhow::Result<String> {
    if url == "-" {
        eprintln!("Enter the URL:");
        url = io::stdin().lines().next().transpose()?.unwrap_or_default();
    }
    if !Endpoint::parse(url.trim())?.is_encrypted {
        eprintln!("warning: without TLS, others on the network can read the URL and the messages");
    }
    Ok(url.trim().into())
}

/// Offers to add a sender if none would report this master's outage. Returns the new list.
fn approve_sender(target: &Target, yes: bool) -> anyhow::Result<Option<Vec<String>>> {
    let report = request(target, Command::default())?;
    let Some(node) = report.suggested_sender else {
        return Ok(None);
    };
    // Within one home, a script gets the hint in the report instead of an error.
    if report.one_home && !yes && !has_terminal() {
        return Ok(None);
    }
    let reporter = if report.one_home {
        "another node"
    } else {
        "a node in another home"
    };
    let question = format!(
        "Only {reporter} can report that this one is offline.\n\
         Store the targets on {node} too? Its owner can then read their URLs."
    );
    let no_terminal = diagnostic!(E_NOTIFY_APPROVAL, node);
    let is_approved = yes || confirm(&question, no_terminal)?;
    Ok(is_approved.then(|| [report.senders, vec![node]].concat()))
}

fn request(target: &Target, command: Command) -> anyhow::Result<NotifyReport> {
    let mut client = node_selection::connect(&node_selection::resolve_master(target)?)?;
    client.call_service(hepto_notify::SERVICE_NAME, &command, RESPONSE_TIMEOUT)
}

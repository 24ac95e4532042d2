//! `hepto-node join`.

use std::io::{self, BufRead, IsTerminal};
use std::net::{IpAddr, SocketAddr, ToSocketAddrs};
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::bail;
use clap::Args;
use hepto_base::atomic_file;
use hepto_base::host_name::absolute;
use hepto_mesh::identity::Identity;
use hepto_mesh::invitation::{Redeem, RedeemError, redeem};
use hepto_mesh::sealed_keys::Keys;
use hepto_net::{Entry, namespace, stable_address};
use hepto_portmap::is_public;

use super::new_node::{NewNode, PlaceArgs};
use super::wait::Goal;
use super::{expect_root, print, show};
use crate::config::DEFAULT_PORT;
use crate::control::{Answer, Ask};
use crate::fault::{Exit, Fault};
use crate::invitation::{Line, LineError, Settings};
use crate::paths::RunDirectory;
use crate::secret::SystemRandom;
use crate::setup::{Place, anchor};
use crate::state::identity_note;

/// How long members may take to answer. News of an invitation reach all within seconds.
const ANSWER: Duration = Duration::from_secs(20);
/// How long it may take until another node is reached.
const REACHED: Duration = Duration::from_secs(180);

/// Max bytes read from standard input; a token has a few hundred.
const MAX_TOKEN_INPUT: u64 = 1 << 16;

/// What `join` takes.
#[derive(Debug, Args)]
pub struct JoinArgs {
    /// The join token that you were sent, whole. Without it, or with `-`, it is read from standard input, where `ps` does not show it
    #[arg(value_name = "LINE")]
    pub line: Vec<String>,
    /// A k3s on this machine, in place of the release that the others have
    #[arg(long, value_name = "PATH")]
    pub k3s: Option<PathBuf>,
    #[command(flatten)]
    pub place: PlaceArgs,
}

/// Makes this machine a node of the cluster that invited it.
pub fn run(args: JoinArgs) -> anyhow::Result<ExitCode> {
    let line = match args.line.join(" ").as_str() {
        "" | "-" => {
            if io::stdin().is_terminal() {
                eprintln!("Paste the join token, then press Enter:");
            }
            read_token(io::stdin().lock())?
        }
        token => Line::read(token).map_err(Fault::from)?,
    };
    expect_root(
        "E-JOIN-ROOT",
        "a node needs a network of its own, which only root can make",
    )?;
    let names = (line.cluster.clone(), line.node.clone());
    let k3s = args.k3s.map(std::path::absolute).transpose()?;
    let mut new = NewNode::new(names, settings(&line), false, k3s, args.place)?;
    if !new.runs() {
        let Some(place) = new.choose()? else {
            print(b"nothing was changed\n")?;
            return Ok(Exit::Failed.into());
        };
        fetch_keys(&line, &mut new, &place)?;
        new.try_out(place)?;
        if !new.start()? {
            print(new.by_hand().as_bytes())?;
            return Ok(ExitCode::SUCCESS);
        }
    }
    new.wait(Goal::Mesh, REACHED)?;
    print(farewell(&new)?.as_bytes())?;
    Ok(ExitCode::SUCCESS)
}

/// Reads lines until they make a whole token, since a mail program may have wrapped it. It stops
/// there: on a terminal, the answers to the next questions follow.
fn read_token(input: impl BufRead) -> anyhow::Result<Line> {
    let mut text = String::new();
    for line in input.take(MAX_TOKEN_INPUT).split(b'\n') {
        let line = String::from_utf8_lossy(&line?).into_owned();
        let is_blank = line.trim().is_empty();
        if is_blank && !text.is_empty() {
            break;
        }
        if !is_blank {
            text += &line;
            text.push(' ');
        }
        if !matches!(
            Line::read(&text),
            Err(LineError::Cut { .. } | LineError::Other)
        ) {
            break;
        }
    }
    Ok(Line::read(&text).map_err(Fault::from)?)
}

/// What the new config takes over. A family in which no anchor has an address gets the public ones of the members that the line
/// names.
fn settings(line: &Line) -> Settings {
    let mut settings = line.settings.clone();
    let mut anchors: Vec<String> = settings
        .texts("cluster.anchors")
        .map(str::to_owned)
        .collect();
    let families: Vec<Option<bool>> = anchors.iter().map(|anchor| is_ipv6(anchor)).collect();
    // A name may have both.
    let has = |v6: bool| {
        families
            .iter()
            .any(|family| family.is_none_or(|it| it == v6))
    };
    let missing = line.members.iter().filter(|member| !has(member.is_ipv6()));
    let public = missing.filter(|member| is_public(member.ip()));
    anchors.extend(public.map(|member| anchor(*member)));
    if anchors.is_empty() {
        // All of the cluster is in one network.
        anchors.extend(line.members.iter().map(|member| anchor(*member)));
    }
    if !anchors.is_empty() {
        settings.set("cluster.anchors", anchors);
    }
    settings
}

/// The family of an anchor that is an address.
fn is_ipv6(anchor: &str) -> Option<bool> {
    let address = anchor.parse().ok();
    let address = address.or_else(|| Some(anchor.parse::<SocketAddr>().ok()?.ip()));
    address.map(|address: IpAddr| address.is_ipv6())
}

/// Where members may answer: the anchors, and who invited.
fn members(line: &Line) -> Vec<SocketAddr> {
    let anchors = line.settings.texts("cluster.anchors");
    let anchors = anchors.flat_map(addresses);
    anchors.chain(line.members.iter().copied()).collect()
}

/// The addresses of an anchor as a config has it. A name that does not resolve is one way less.
fn addresses(anchor: &str) -> Vec<SocketAddr> {
    if let Ok(address) = anchor.trim_matches(['[', ']']).parse::<IpAddr>() {
        return vec![SocketAddr::new(address, DEFAULT_PORT)];
    }
    if let Ok(address) = anchor.parse() {
        return vec![address];
    }
    let (host, port) = anchor.split_once(':').unwrap_or((anchor, ""));
    let port = port.parse().unwrap_or(DEFAULT_PORT);
    let found = (&*absolute(host), port).to_socket_addrs();
    found.into_iter().flatten().collect()
}

/// Gets the cluster's keys for this machine's identity, unless an earlier attempt did.
fn fetch_keys(line: &Line, new: &mut NewNode, place: &Place) -> anyhow::Result<()> {
    let directory = place.storage.join(line.node.as_str()).join("identity");
    let has_identity = Identity::load(&directory).map_err(Fault::from)?.is_some();
    if has_identity && new.files.are_whole() {
        return Ok(());
    }
    let identity = Identity::load_or_create(&directory, &mut SystemRandom).map_err(Fault::from)?;
    eprintln!("Asking {} for its keys.", line.cluster);
    let neighbour = neighbour(line.cluster.as_str(), new);
    let keys = redeem_by(neighbour, line.clone(), identity)?;
    let Keys { overlay, agent } = keys.map_err(|error| refused(&error))?;
    // The next start remembers the identity anew: the one before was lost with its disk.
    atomic_file::remove(&identity_note(&new.files.config))?;
    new.files.write_key(&new.files.overlay, &overlay.expose())?;
    match (&new.files.k3s, &agent) {
        (Some(path), Some(key)) => new.files.write_key(path, key.expose())?,
        _ => new.files.k3s = None,
    }
    Ok(())
}

/// The network of a node that runs here and belongs to the cluster.
fn neighbour(cluster: &str, new: &NewNode) -> Option<Entry> {
    let member = new.neighbours.member_of(cluster)?;
    let name = RunDirectory::new(cluster, member).namespace_name();
    let marker = stable_address::marker(cluster, member);
    namespace::find(&name, &marker).ok().flatten()
}

/// Asks from this machine's network. It cannot reach a node of its own: where the cluster has one here, its network is the place to
/// ask from.
fn redeem_by(
    neighbour: Option<Entry>,
    line: Line,
    identity: Identity,
) -> anyhow::Result<Result<Keys, RedeemError>> {
    let ask = move || {
        let ask = Redeem {
            cluster: &line.cluster,
            node: &line.node,
            secret: &line.secret.into(),
            operator: &line.operator,
            identity: &identity,
            members: &members(&line),
        };
        redeem(&ask, &mut SystemRandom, ANSWER)
    };
    match neighbour {
        Some(entry) => Ok(entry.run(ask)?),
        None => Ok(ask()),
    }
}

fn refused(error: &RedeemError) -> Fault {
    match error {
        RedeemError::Silence => Fault::new("E-JOIN-SILENCE", "no node of the cluster answers to this invitation")
            .fix("see that this machine reaches the Internet, and ask who sent it: the others may be off, or the invitation withdrawn"),
        RedeemError::Over => Fault::new("E-JOIN-OVER", "the invitation's time is over").fix("ask for another one"),
        RedeemError::Used => Fault::new("E-JOIN-USED", "another machine has used the invitation")
            .fix("ask for another one; if that was no machine of yours, tell the cluster's administrator"),
        RedeemError::Revoked => Fault::new("E-JOIN-REVOKED", "the identity in this machine's storage is revoked, and an invitation does not lift that")
            .fix("remove the node's folder in the storage, and its <config>.identity, then run the same command again: it makes a new identity"),
        RedeemError::Forged => Fault::new("E-JOIN-FORGED", "who answers to this invitation is not who made it")
            .fix("tell the cluster's administrator, and ask for another one"),
        RedeemError::Network(error) => {
            Fault::new("E-JOIN-NETWORK", format!("this machine reaches no address of the cluster's: {error}"))
                .fix("connect it to the Internet, then run the same command again")
        }
    }
}

/// What the machine is now.
fn farewell(new: &NewNode) -> anyhow::Result<String> {
    let Answer::Status(status) = show::ask(&new.target(), Ask::Status)? else {
        bail!("the node answered another question")
    };
    let (mesh, k3s) = (&status.mesh, status.k3s.as_ref());
    let mut text = format!(
        "\n{} is a node of {}: {} of {} nodes reachable.\n",
        new.node, new.cluster, mesh.reachable, mesh.members
    );
    if k3s.is_some_and(|k3s| !k3s.ready) {
        text += "k3s comes next, by itself. `hepto-node status` shows how far it is.\n";
    }
    Ok(text)
}

impl From<LineError> for Fault {
    fn from(error: LineError) -> Fault {
        Fault::new(error.code(), error.to_string())
            .fix(error.fix())
            .exit(Exit::Usage)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn line(anchors: &str) -> Line {
        let config = format!("[cluster]\nmaster = \"grumpy\"\nanchors = {anchors}\n");
        let members = [
            "203.0.113.5:51820",
            "203.0.113.6:51821",
            "[2001:db8:2::10]:51820",
        ];
        Line {
            cluster: "acides".parse().expect("a name"),
            node: "mars".parse().expect("a name"),
            secret: [1; 16],
            operator: [2; 20],
            members: members
                .map(|member| member.parse().expect("an address"))
                .to_vec(),
            settings: Settings::of(&config.parse().expect("TOML")),
        }
    }

    #[test]
    fn a_family_without_an_anchor_gets_the_members_that_the_line_names() {
        let anchors = |written: &str| {
            let settings = settings(&line(written));
            settings
                .texts("cluster.anchors")
                .map(str::to_owned)
                .collect::<Vec<_>>()
        };
        assert_eq!(
            anchors("[\"2001:db8:1::10\"]"),
            ["2001:db8:1::10", "203.0.113.5", "203.0.113.6:51821"]
        );
        assert_eq!(anchors("[\"grumpy.example.org\"]"), ["grumpy.example.org"]);
        assert_eq!(anchors("[]").len(), 3);
        let at_home = Line {
            members: vec!["192.168.1.225:51820".parse().expect("an address")],
            ..line("[\"2001:db8:1::10\"]")
        };
        let texts = |line: &Line| settings(line).texts("cluster.anchors").count();
        assert_eq!(texts(&at_home), 1, "nobody elsewhere reaches it");
        let alone = Line {
            settings: Settings::default(),
            ..at_home
        };
        assert_eq!(texts(&alone), 1, "all are in one home");
    }

    #[test]
    fn token_is_read_from_wrapped_lines_and_nothing_after_it() {
        let expected = Line::read(&line("[]").to_string()).expect("a token");
        let token = expected.to_string();
        let (head, tail) = token.split_at(40);
        for text in [
            format!("{token}\n"),
            format!("\nhepto-node join\r\n{head}\r\n{tail}\r\n"),
        ] {
            let mut input = io::Cursor::new(text + "yes\n");
            assert_eq!(read_token(&mut input).expect("a token"), expected);
            assert_eq!(io::read_to_string(input).expect("text"), "yes\n");
        }
        for (text, code) in [("", "E-JOIN-LINE"), (head, "E-JOIN-LINE-CUT")] {
            let error = read_token(text.as_bytes()).expect_err("no token");
            assert_eq!(error.downcast::<Fault>().expect("a diagnostic").code, code);
        }
    }

    #[test]
    fn anchors_are_asked_however_they_are_written() {
        let line = line(
            "[\"2001:db8:1::10\", \"[2001:db8:1::11]\", \"[2001:db8:1::12]:51822\", \"192.0.2.1\"]",
        );
        let asked: Vec<String> = members(&line).iter().map(ToString::to_string).collect();
        assert_eq!(
            asked[..4],
            [
                "[2001:db8:1::10]:51820",
                "[2001:db8:1::11]:51820",
                "[2001:db8:1::12]:51822",
                "192.0.2.1:51820"
            ]
        );
        assert_eq!(asked.len(), 7);
    }
}

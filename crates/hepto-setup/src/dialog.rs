//! Showing the plan to the machine's owner, and prompting for changes.

use std::fmt::Write as _;
use std::io::{self, BufRead, Write};
use std::path::PathBuf;

use hepto_base::units;
use hepto_config::Mode;
use hepto_net::Interface;

use crate::options::{Address, Options, ParseAddressError, parse_backup_space};
use crate::plan::Plan;
use crate::uplink::{FamilyConfig, NatReason, Uplink};

/// The owner's reply to the summary.
#[derive(Debug)]
pub enum Reply {
    Accept,
    Change(Box<Options>),
    Cancel,
}

/// The labels of the summary's lines, numbered from 1.
const LABELS: [&str; 6] = [
    "connection",
    "IPv4 address",
    "IPv6 address",
    "data",
    "port",
    "found at",
];

/// The number of the summary's line that shows the space offered for backups.
fn backup_line(has_anchors: bool) -> &'static str {
    if has_anchors { "7" } else { "6" }
}

/// The number of the summary's line that shows whether the node accepts visitors.
fn ingress_line(has_anchors: bool) -> &'static str {
    if has_anchors { "8" } else { "7" }
}

/// The number of the summary's line that shows `node.bulk_storage`.
fn bulk_line(has_anchors: bool) -> &'static str {
    if has_anchors { "9" } else { "8" }
}

/// Describes the plan, with a numbered line for each thing that can be changed.
pub fn summary(plan: &Plan, node: &str, has_k3s: bool) -> String {
    let Some(uplink) = plan.uplink() else {
        return String::new();
    };
    let is_wireless = Interface::is_wireless("/sys".as_ref(), &uplink.interface);
    let wifi = if is_wireless { " (Wi-Fi)" } else { "" };
    let [ipv4, ipv6] = address_lines(uplink);
    let port = match uplink.mode {
        Mode::Nat => format!("UDP {}, forwarded from this machine", plan.port),
        _ => format!("UDP {}; the node asks your router to open it", plan.port),
    };
    let anchors = plan.anchors.as_ref().map(|anchors| match &anchors[..] {
        [] => "not known yet: the address of this home on the Internet, or its name".to_owned(),
        anchors => anchors.join(", "),
    });
    let interface = format!("{}{wifi}", uplink.interface);
    let data = plan.storage.join(node).display().to_string();
    let values = [interface, ipv4, ipv6, data, port]
        .into_iter()
        .chain(anchors);
    let mut text = String::new();
    for ((number, label), value) in (1..).zip(LABELS).zip(values) {
        let _ = writeln!(text, "  {number}  {label:<14}{value}");
    }
    if has_k3s {
        let offer = match plan.backup_space.as_deref() {
            None | Some("0") => "no space offered to the cluster".to_owned(),
            Some(size) => format!("up to {size} offered to the cluster"),
        };
        let number = backup_line(plan.anchors.is_some());
        let _ = writeln!(text, "  {number}  {:<14}{offer}", "backups");
        let visitors = match plan.ingress {
            Some(true) => "visitors reach the cluster's websites here, on TCP ports 80 and 443",
            Some(false) | None => "closed to visitors",
        };
        let number = ingress_line(plan.anchors.is_some());
        let _ = writeln!(text, "  {number}  {:<14}{visitors}", "ingress");
        let bulk = match &plan.bulk_storage {
            Some(path) => path.display().to_string(),
            None => "on the same disk as the other data".to_owned(),
        };
        let number = bulk_line(plan.anchors.is_some());
        let _ = writeln!(text, "  {number}  {:<14}{bulk}", "large volumes");
        if plan.anchors.is_some() {
            let snapshots = match plan.snapshot_recipient {
                Some(_) => "taken regularly, and encrypted to the operator key",
                None => "none: the cluster is lost with this machine",
            };
            let _ = writeln!(text, " 10  {:<14}{snapshots}", "snapshots");
        }
    }
    if plan.lacks_ipv4_anchor() {
        text += "\nHomes with IPv4 only need this home's public IPv4 address. It is added if your router\n\
                 reports it. Otherwise enter it, or a DNS name, in line 6 (--anchor).\n";
    }
    text
}

fn address_lines(uplink: &Uplink) -> [String; 2] {
    if uplink.mode == Mode::Nat {
        let reason = match uplink.nat_reason {
            None => "",
            Some(NatReason::NotPrivate) => {
                ": other addresses in this network may not be yours. If you have one, enter it"
            }
            Some(NatReason::NoFreeAddress) => ": this network has no free address",
            Some(NatReason::SecondAddressFailed) => ": a second address does not work here",
        };
        return [
            format!("this machine's, through NAT{reason}"),
            "this machine's, if it has one".to_owned(),
        ];
    }
    let describe = |family: &FamilyConfig| match (family.address, family.gateway) {
        (Address::Auto, _) => "from your router, by itself".to_owned(),
        (address, Some(gateway)) => format!("{address}, by the router {}", gateway.via),
        (address, None) => address.to_string(),
    };
    let ipv4 = uplink.ipv4.as_ref().map(describe);
    let ipv4 = ipv4.map(|text| text + ". Your router must not hand it out to another device");
    let ipv6 = uplink.ipv6.as_ref().map(describe);
    let none = |family: &str| match uplink.is_detected {
        true => format!("none: this home has no {family}"),
        false => "none".to_owned(),
    };
    [
        ipv4.unwrap_or_else(|| none("IPv4")),
        ipv6.unwrap_or_else(|| none("IPv6")),
    ]
}

/// Shown before [`prompt`], which accepts the reply. A prompt of its own would block scripts that
/// were written for earlier releases.
pub const INGRESS_QUESTION: &str = "Visitors reach the cluster's websites through ingress nodes, which open TCP ports 80 and 443.\n\
    May they come in through this node? Type ingress to allow it; by default, no.\n\n";

/// Shown before [`prompt`], like [`INGRESS_QUESTION`].
pub const UPGRADES_QUESTION: &str = "k3s needs regular upgrades. May the administrator install them on this node?\n\
    Type upgrades to allow it; by default, you install them yourself.\n\n";

/// Prompts until the reply is valid. `interfaces` are offered for line 1. The line for anchors
/// exists only with `has_anchors`.
///
/// # Errors
/// The terminal is gone.
pub fn prompt(
    interfaces: &[&str],
    has_anchors: bool,
    input: &mut impl BufRead,
    output: &mut impl Write,
) -> io::Result<Reply> {
    loop {
        let question = "Enter if that is right, a number to change a line, q to stop: ";
        let Some(line) = read_line(question, input, output)? else {
            return Ok(Reply::Cancel);
        };
        let question = match line.as_str() {
            "" => return Ok(Reply::Accept),
            "q" => return Ok(Reply::Cancel),
            "ingress" => return Ok(Reply::Change(ingress_options(true).into())),
            "upgrades" => {
                return Ok(Reply::Change(Box::new(Options {
                    cluster_upgrades: Some(true),
                    ..Options::default()
                })));
            }
            "1" if interfaces.is_empty() => "The interface that leads to your router: ",
            "1" => &format!(
                "The interface that leads to your router ({}): ",
                interfaces.join(" or ")
            ),
            "2" => "An IPv4 address that is yours and unused, or nat to share this machine's: ",
            "3" => "An unused IPv6 address, or auto: ",
            "4" => "The folder for the data; the node creates a subfolder in it: ",
            "5" => "The UDP port, such as 51821: ",
            "6" if has_anchors => "This home's public addresses, or its DNS name: ",
            "10" if has_anchors => {
                "Take snapshots? yes, no, or the public key of your own operator key (age1...): "
            }
            _ if line == backup_line(has_anchors) => {
                "The disk space for backups from other homes, such as 200G, or 0: "
            }
            _ if line == ingress_line(has_anchors) => {
                "Open TCP ports 80 and 443 to visitors from the Internet? yes or no: "
            }
            _ if line == bulk_line(has_anchors) => "A folder on a second disk, for large volumes: ",
            _ => {
                // A number without a unit is a mistyped line number.
                if (line == "0" || line.ends_with(char::is_alphabetic))
                    && let Ok(options) = parse_offer(&line)
                {
                    return Ok(Reply::Change(options.into()));
                }
                writeln!(output, "There is no line {line}.")?;
                continue;
            }
        };
        let Some(value) = read_line(question, input, output)? else {
            return Ok(Reply::Cancel);
        };
        let change = match line.as_str() {
            _ if value.is_empty() => Ok(Options::default()),
            line if line == backup_line(has_anchors) => parse_offer(&value),
            line if line == ingress_line(has_anchors) => {
                parse_yes_or_no(&value).map(ingress_options)
            }
            line if line == bulk_line(has_anchors) => parse_bulk_storage(&value),
            "10" => parse_snapshots(&value),
            line => parse_change(line, &value),
        };
        match change {
            Ok(options) => return Ok(Reply::Change(options.into())),
            Err(reason) => writeln!(output, "That is not valid: {reason}.")?,
        }
    }
}

/// Prints the question and reads one line; `None` at the end of the input.
fn read_line(
    question: &str,
    input: &mut impl BufRead,
    output: &mut impl Write,
) -> io::Result<Option<String>> {
    write!(output, "{question}")?;
    output.flush()?;
    let mut line = String::new();
    let length = input.read_line(&mut line)?;
    Ok((length > 0).then(|| line.trim().to_owned()))
}

/// An invalid value for a line of the summary.
#[derive(Debug, thiserror::Error)]
enum InputError {
    #[error(transparent)]
    Address(#[from] ParseAddressError),
    #[error("it has the wrong address family")]
    WrongFamily,
    #[error("write an absolute path, which begins with /")]
    RelativePath,
    #[error("write a number from 1 to 65535")]
    Port,
    #[error("write yes or no")]
    YesOrNo,
    #[error("write yes, no, or a public key, which begins with age1")]
    Recipient,
    #[error(transparent)]
    Space(#[from] units::ParseError),
}

fn parse_offer(size: &str) -> Result<Options, InputError> {
    Ok(Options {
        backup_space: Some(parse_backup_space(size)?),
        ..Options::default()
    })
}

fn parse_bulk_storage(path: &str) -> Result<Options, InputError> {
    if !path.starts_with('/') {
        return Err(InputError::RelativePath);
    }
    Ok(Options {
        bulk_storage: Some(path.into()),
        ..Options::default()
    })
}

fn ingress_options(enabled: bool) -> Options {
    Options {
        ingress: Some(enabled),
        ..Options::default()
    }
}

fn parse_yes_or_no(answer: &str) -> Result<bool, InputError> {
    hepto_control::terminal::parse_yes_or_no(answer).ok_or(InputError::YesOrNo)
}

fn parse_snapshots(answer: &str) -> Result<Options, InputError> {
    let mut options = Options::default();
    if answer.parse::<hepto_age::Recipient>().is_ok() {
        options.snapshot_recipient = Some(answer.into());
    } else {
        options.snapshots = Some(parse_yes_or_no(answer).map_err(|_| InputError::Recipient)?);
    }
    Ok(options)
}

/// Parses the new value of a line.
fn parse_change(line: &str, value: &str) -> Result<Options, InputError> {
    let mut options = Options::default();
    match line {
        "1" => options.interface = Some(value.to_owned()),
        "2" | "3" if value == Mode::Nat.name() => options.mode = Some(Mode::Nat),
        "2" | "3" => {
            let address: Address = value.parse()?;
            if address.is_ipv4() != (line == "2") {
                return Err(InputError::WrongFamily);
            }
            options.addresses.push(address);
        }
        "4" if value.starts_with('/') => options.storage = Some(PathBuf::from(value)),
        "4" => return Err(InputError::RelativePath),
        "6" => {
            let anchors = value.split([',', ' ']).filter(|part| !part.is_empty());
            options.anchors = anchors.map(str::to_owned).collect();
        }
        _ => {
            let port = value.parse().ok().filter(|port| *port > 0);
            options.port = Some(port.ok_or(InputError::Port)?);
        }
    }
    Ok(options)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reply(typed: &str) -> (Reply, String) {
        let mut output = Vec::new();
        let reply = prompt(&["ens1", "wlan0"], true, &mut typed.as_bytes(), &mut output);
        let output = String::from_utf8(output).expect("text");
        (reply.expect("buffers do not fail"), output)
    }

    fn changed(typed: &str) -> Options {
        match reply(typed).0 {
            Reply::Change(options) => *options,
            other => panic!("{typed:?}: {other:?}"),
        }
    }

    #[test]
    fn enter_accepts_and_end_of_input_cancels() {
        assert!(matches!(reply("\n").0, Reply::Accept));
        for typed in ["", "q\n", "2\n"] {
            assert!(matches!(reply(typed).0, Reply::Cancel), "{typed:?}");
        }
    }

    #[test]
    fn line_is_changed_by_its_number() {
        let address = changed("2\n192.168.1.99\n").addresses;
        assert_eq!(address, ["192.168.1.99".parse().expect("an address")]);
        assert_eq!(changed("2\nnat\n").mode, Some(Mode::Nat));
        assert_eq!(changed("3\nauto\n").addresses, [Address::Auto]);
        assert_eq!(changed("1\nwlan0\n").interface.as_deref(), Some("wlan0"));
        assert_eq!(changed("4\n/data\n").storage, Some("/data".into()));
        assert_eq!(changed("9\n/large\n").bulk_storage, Some("/large".into()));
        assert_eq!(changed("10\nno\n").snapshots, Some(false));
        assert_eq!(changed("5\n51821\n").port, Some(51821));
        let anchors = changed("6\nmars.example.org, 203.0.113.7\n").anchors;
        assert_eq!(anchors, ["mars.example.org", "203.0.113.7"]);
        assert!(reply("1\n").1.contains("ens1 or wlan0"));
    }

    #[test]
    fn backup_space_is_typed_directly_or_by_its_line() {
        for typed in ["200G\n", "200 GB\n", "200go\n", "7\n200GiB\n"] {
            assert_eq!(changed(typed).backup_space.as_deref(), Some("200G"));
        }
        assert_eq!(changed("7\n\n"), Options::default());
        let joining = prompt(&[], false, &mut &b"6\n1T\n"[..], &mut Vec::new());
        let Ok(Reply::Change(options)) = joining else {
            panic!("{joining:?}");
        };
        assert_eq!(options.backup_space.as_deref(), Some("1T"));
    }

    #[test]
    fn upgrades_are_allowed_by_name() {
        assert_eq!(changed("upgrades\n").cluster_upgrades, Some(true));
    }

    #[test]
    fn ingress_is_chosen_by_its_name_or_by_its_line() {
        assert_eq!(changed("ingress\n").ingress, Some(true));
        assert_eq!(changed("8\nYes\n").ingress, Some(true));
        assert_eq!(changed("8\nno\n").ingress, Some(false));
        assert_eq!(changed("8\n\n"), Options::default());
        let joining = prompt(&[], false, &mut &b"7\ny\n"[..], &mut Vec::new());
        assert!(matches!(joining, Ok(Reply::Change(options)) if options.ingress == Some(true)));
    }

    #[test]
    fn invalid_input_prompts_again() {
        for (typed, reason) in [
            ("11\n\n", "no line 11".to_owned()),
            ("10\nage1\n\n", InputError::Recipient.to_string()),
            ("9\nlarge\n\n", InputError::RelativePath.to_string()),
            ("8\nmaybe\n\n", InputError::YesOrNo.to_string()),
            ("7\n200\n\n", units::ParseError::Size.to_string()),
            ("2\nfe80::1\n\n", InputError::WrongFamily.to_string()),
            ("2\nnowhere\n\n", ParseAddressError.to_string()),
            ("4\nsrv\n\n", InputError::RelativePath.to_string()),
            ("5\n0\n\n", InputError::Port.to_string()),
        ] {
            let (reply, output) = reply(typed);
            assert!(matches!(reply, Reply::Accept), "{typed:?}");
            assert!(output.contains(&reason), "{output}");
        }
    }
}

//! The per-node files: hosts, resolv.conf, hostname, machine-id and product UUID.
//!
//! Pure functions generate their contents. hosts and resolv.conf are in the run directory, because
//! `exec --net` uses them too; files that must survive a reboot are in the node directory.

use std::collections::HashSet;
use std::fmt::Write as _;
use std::fs::{self, OpenOptions};
use std::io::Write as _;
use std::net::IpAddr;
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::Path;

use hepto_base::atomic_file;

use super::{BINDS, Error, Settings, wg_folder};

/// File name in the run directory.
pub const HOSTS: &str = "hosts";
/// File name in the run directory.
pub const RESOLV_CONF: &str = "resolv.conf";
/// File name in the run directory.
pub const HOSTNAME: &str = "hostname";
/// File name in the node directory.
pub const MACHINE_ID: &str = "machine-id";
/// File name in the node directory.
pub const PRODUCT_UUID: &str = "product-uuid";

/// Generates /etc/hosts: loopback, then the addresses of `nodes`, which starts with this node.
pub fn hosts(nodes: &[(String, Vec<IpAddr>)]) -> String {
    let mut text = String::from(
        "# Written by hepto-node; changes are lost.\n127.0.0.1 localhost\n::1 localhost ip6-localhost ip6-loopback\n",
    );
    for (name, addresses) in nodes {
        for address in addresses {
            writeln!(text, "{address} {name}").expect("writing to a String cannot fail");
        }
    }
    text
}

/// The host's addresses that the node cannot reach.
#[derive(Debug, Clone, Default)]
pub struct HostAddresses {
    /// Always unreachable: the node has its own network namespace, and ipvlan and macvlan have no
    /// path to the host.
    pub unreachable: Vec<IpAddr>,
    /// Reachable only with a host link.
    pub linkable: Vec<IpAddr>,
}

/// Returns the resolvers in a resolv.conf, except those with a zone (`fe80::1%eth0`).
pub fn nameservers(text: &str) -> Vec<IpAddr> {
    let named = text.lines().filter_map(|line| {
        let (word, server) = line.trim().split_once(char::is_whitespace)?;
        if word != "nameserver" {
            return None;
        }
        server.trim().parse().ok()
    });
    named.collect()
}

/// Generates /etc/resolv.conf from `dns` or, if that is empty, from the host's reachable resolvers.
///
/// `host` is the host's resolv.conf. Resolvers are omitted if their address is loopback,
/// link-local, listed in `own`, or of a family that the node lacks. `search` and `options` lines
/// are kept.
///
/// # Errors
/// [`Error::NoResolver`] if no resolver remains.
pub fn resolv_conf(
    dns: &[IpAddr],
    host: &str,
    own: &HostAddresses,
    has_family_of: impl Fn(IpAddr) -> bool,
) -> Result<String, Error> {
    let mut text = String::from("# Written by hepto-node; set network.dns to change it.\n");
    let mut kept = dns.to_vec();
    let mut refused = Vec::new();
    for line in host.lines().map(str::trim) {
        match line.split_once(char::is_whitespace) {
            Some(("search" | "domain" | "options", _)) => {
                text.push_str(line);
                text.push('\n');
            }
            Some(("nameserver", server)) if dns.is_empty() => match server.trim().parse() {
                Ok(address) if reachable(address, own) && has_family_of(address) => {
                    kept.push(address)
                }
                // A zone (`fe80::1%eth0`) does not parse, and is link-local.
                _ => refused.push(server.trim().to_owned()),
            },
            _ => {}
        }
    }
    if kept.is_empty() {
        let mut named = nameservers(host).into_iter();
        let linkable = named.find(|address| own.linkable.contains(&address.to_canonical()));
        return Err(Error::NoResolver { refused, linkable });
    }
    let mut seen = HashSet::new();
    for address in kept.into_iter().filter(|address| seen.insert(*address)) {
        writeln!(text, "nameserver {address}").expect("writing to a String cannot fail");
    }
    Ok(text)
}

fn reachable(address: IpAddr, own: &HostAddresses) -> bool {
    let address = address.to_canonical();
    let local = match address {
        IpAddr::V4(v4) => v4.is_link_local(),
        IpAddr::V6(v6) => v6.is_unicast_link_local(),
    };
    !(local
        || address.is_loopback()
        || address.is_unspecified()
        || own.unreachable.contains(&address)
        || own.linkable.contains(&address))
}

/// Writes hosts and resolv.conf in the run directory. Both are written in place: a bind mount
/// refers to the inode, so the sandbox would never see a rename.
///
/// For a node without k3s, this is all that `exec --net` needs.
///
/// # Errors
/// Fails if a file cannot be written.
pub fn write_network(run_directory: &Path, hosts: &str, resolv_conf: &str) -> Result<(), Error> {
    write_hosts(run_directory, hosts)?;
    write_resolv_conf(run_directory, resolv_conf)
}

/// Writes a node's resolv.conf in place; a running node sees the change immediately.
///
/// # Errors
/// Fails if the file cannot be written.
pub fn write_resolv_conf(run_directory: &Path, text: &str) -> Result<(), Error> {
    write_in_place(&run_directory.join(RESOLV_CONF), text)
}

/// Writes a node's hosts file in place; a running node sees the change immediately.
///
/// # Errors
/// Fails if the file cannot be written.
pub fn write_hosts(run_directory: &Path, text: &str) -> Result<(), Error> {
    write_in_place(&run_directory.join(HOSTS), text)
}

/// Creates the files in the run directory and the persistent state: the node's directories,
/// machine-id and product UUID.
pub(super) fn prepare(settings: &Settings) -> Result<(), Error> {
    let directory = &settings.directory;
    ensure_dir(directory, 0o700)?;
    for (dir, _) in BINDS {
        ensure_dir(&directory.join(dir), 0o755)?;
    }
    ensure_dir(&settings.run_directory, 0o700)?;
    ensure_dir(&settings.run_directory.join(wg_folder::FOLDER), 0o700)?;
    write_network(
        &settings.run_directory,
        &settings.hosts,
        &settings.resolv_conf,
    )?;
    write_in_place(
        &settings.run_directory.join(HOSTNAME),
        &format!("{}\n", settings.node),
    )?;
    // machine-id(5): 32 hexadecimal digits, of a version 4 UUID.
    write_once(&directory.join(MACHINE_ID), |uuid| uuid.replace('-', ""))?;
    write_once(&directory.join(PRODUCT_UUID), str::to_owned)
}

fn ensure_dir(path: &Path, mode: u32) -> Result<(), Error> {
    if path.is_dir() {
        return Ok(());
    }
    fs::create_dir_all(path)
        .and_then(|()| fs::set_permissions(path, fs::Permissions::from_mode(mode)))
        .map_err(|error| Error::file("create", path, error))
}

fn write_in_place(path: &Path, text: &str) -> Result<(), Error> {
    // Overwrite, then truncate, so that a reader never sees an empty file.
    let mut options = OpenOptions::new();
    options.write(true).create(true).truncate(false).mode(0o644);
    options
        .open(path)
        .and_then(|mut file| {
            file.write_all(text.as_bytes())
                .and_then(|()| file.set_len(text.len() as u64))
        })
        .map_err(|error| Error::file("write", path, error))
}

/// Generates an ID if the file is missing, or was zeroed or truncated by a power loss.
fn write_once(path: &Path, format_id: impl Fn(&str) -> String) -> Result<(), Error> {
    let length = format_id("00000000-0000-0000-0000-000000000000").len();
    let is_id = |text: String| {
        let id = text.trim_end();
        id.len() == length
            && id
                .bytes()
                .all(|byte| byte.is_ascii_hexdigit() || byte == b'-')
    };
    if fs::read_to_string(path).is_ok_and(is_id) {
        return Ok(());
    }
    let source = Path::new("/proc/sys/kernel/random/uuid");
    let uuid = fs::read_to_string(source).map_err(|error| Error::file("read", source, error))?;
    let text = format!("{}\n", format_id(uuid.trim()));
    atomic_file::write(path, 0o644, text.as_bytes())
        .map_err(|error| Error::file("write", path, error))
}

#[cfg(test)]
mod tests {
    use hepto_diagnostic::diagnostic;

    use super::*;

    #[test]
    fn hosts_lists_every_address_of_every_node() {
        let nodes = [
            (
                "grumpy".to_owned(),
                vec!["10.44.7.9".parse().unwrap(), "fd00::9".parse().unwrap()],
            ),
            ("sleepy".to_owned(), vec!["10.44.1.2".parse().unwrap()]),
        ];
        let text = hosts(&nodes);
        assert!(text.contains("127.0.0.1 localhost\n"));
        assert!(text.ends_with("10.44.7.9 grumpy\nfd00::9 grumpy\n10.44.1.2 sleepy\n"));
    }

    #[test]
    fn unreachable_resolvers_are_omitted() {
        let host = "# x\nsearch home.arpa\nnameserver 127.0.0.53\nnameserver ::1\nnameserver fe80::1%eth0\n\
                    nameserver fe80::1\nnameserver 169.254.1.1\nnameserver 192.168.1.10\nnameserver 192.168.1.1\n\
                    options edns0\nnameserver 192.168.1.1\n";
        let own = HostAddresses {
            unreachable: vec!["192.168.1.10".parse().unwrap()],
            linkable: Vec::new(),
        };
        let text = resolv_conf(&[], host, &own, |_| true).unwrap();
        let kept: Vec<_> = text.lines().filter(|line| !line.starts_with('#')).collect();
        assert_eq!(
            kept,
            [
                "search home.arpa",
                "options edns0",
                "nameserver 192.168.1.1"
            ]
        );
    }

    #[test]
    fn resolvers_of_missing_address_family_are_omitted() {
        let host = "nameserver fd00::1\nnameserver 192.168.1.1\n";
        let own = HostAddresses::default();
        let text = resolv_conf(&[], host, &own, |address| address.is_ipv4()).unwrap();
        assert_eq!(
            nameservers(&text),
            ["192.168.1.1".parse::<IpAddr>().unwrap()]
        );
        let error = resolv_conf(&[], host, &own, |_| false).unwrap_err();
        let expected = diagnostic!(E_DNS_NONE::unreachable, resolvers = "fd00::1, 192.168.1.1");
        assert_eq!(error.diagnostic(), expected);
    }

    #[test]
    fn no_resolver_error_lists_rejected_ones() {
        let own = HostAddresses::default();
        let error = resolv_conf(&[], "nameserver 127.0.0.53\n", &own, |_| true).unwrap_err();
        let expected = diagnostic!(E_DNS_NONE::unreachable, resolvers = "127.0.0.53");
        assert_eq!(error.diagnostic(), expected, "a host link would not help");
        let error = resolv_conf(&[], "", &own, |_| true).unwrap_err();
        assert_eq!(error.diagnostic(), diagnostic!(E_DNS_NONE::none_listed));
    }

    #[test]
    fn host_link_is_suggested_if_it_would_help() {
        let mut own = HostAddresses {
            unreachable: vec!["10.8.0.1".parse().unwrap()],
            linkable: vec!["192.168.1.10".parse().unwrap()],
        };
        let host = "nameserver 10.8.0.1\nnameserver 192.168.1.10\n";
        let error = resolv_conf(&[], host, &own, |_| true).unwrap_err();
        let expected = diagnostic!(
            E_DNS_NONE::needs_host_link,
            resolvers = "10.8.0.1, 192.168.1.10",
            address = "192.168.1.10"
        );
        assert_eq!(error.diagnostic(), expected);
        own.linkable.clear();
        let text = resolv_conf(&[], host, &own, |_| true).unwrap();
        assert_eq!(
            nameservers(&text),
            ["192.168.1.10".parse::<IpAddr>().unwrap()]
        );
    }

    #[test]
    fn configured_resolvers_replace_the_hosts() {
        let dns = ["2001:db8::53".parse().unwrap()];
        let host = "nameserver 192.168.1.1\nsearch home.arpa\n";
        let text = resolv_conf(&dns, host, &HostAddresses::default(), |_| true).unwrap();
        assert!(text.contains("nameserver 2001:db8::53") && !text.contains("192.168.1.1"));
        assert!(text.contains("search home.arpa"));
    }

    #[test]
    fn rewrite_keeps_inode() {
        use std::os::unix::fs::MetadataExt;
        let dir = tempfile::tempdir().unwrap();
        write_hosts(dir.path(), "a long first text\n").unwrap();
        let before = fs::metadata(dir.path().join(HOSTS)).unwrap().ino();
        write_hosts(dir.path(), "short\n").unwrap();
        assert_eq!(fs::metadata(dir.path().join(HOSTS)).unwrap().ino(), before);
        assert_eq!(
            fs::read_to_string(dir.path().join(HOSTS)).unwrap(),
            "short\n"
        );
    }

    #[test]
    fn valid_id_is_kept_and_corrupt_id_is_regenerated() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join(MACHINE_ID);
        let ensure_id = || {
            write_once(&path, |uuid| uuid.replace('-', "")).unwrap();
            fs::read_to_string(&path).unwrap()
        };
        let first = ensure_id();
        assert_eq!((first.len(), ensure_id() == first), (33, true));
        for corrupt in ["", &first[..9], &"\0".repeat(33)] {
            fs::write(&path, corrupt).unwrap();
            let regenerated = ensure_id();
            assert!(
                regenerated.len() == 33 && regenerated != first,
                "{corrupt:?}"
            );
        }
    }
}

//! The namespace's sysctls. `/proc/sys/net` shows the namespace of the calling thread, so these
//! functions run on a thread inside it.

use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::{fs, io};

use hepto_diagnostic::{Diagnostic, Text, diagnostic, log, text};

use crate::settings::{HOST_LINK, UPLINK};

/// The path below `/proc/sys`, the value, and the consequence if it cannot be set.
#[derive(Debug, Clone, Copy)]
struct Sysctl(&'static str, &'static str, fn() -> Text);

/// Namespace-wide sysctls, set before any link goes up; later links inherit `default`. kernel:
/// ip-sysctl.rst.
const NAMESPACE: &[Sysctl] = &[
    Sysctl("net/ipv6/conf/all/disable_ipv6", "0", || {
        text!(sysctl_no_ipv6)
    }),
    Sysctl("net/ipv6/conf/default/disable_ipv6", "0", || {
        text!(sysctl_no_ipv6)
    }),
    Sysctl("net/ipv4/ip_forward", "1", || {
        text!(sysctl_no_forwarding, family = "IPv4")
    }),
    Sysctl("net/ipv6/conf/all/forwarding", "1", || {
        text!(sysctl_no_forwarding, family = "IPv6")
    }),
    Sysctl("net/ipv6/conf/default/forwarding", "1", || {
        text!(sysctl_no_forwarding, family = "IPv6")
    }),
    // Loose mode: a response may leave on another link than the request arrived on.
    Sysctl("net/ipv4/conf/all/rp_filter", "2", || {
        text!(sysctl_strict_rp_filter)
    }),
    Sysctl("net/ipv4/conf/default/rp_filter", "2", || {
        text!(sysctl_strict_rp_filter)
    }),
    // Otherwise removing an address also removes the others in its prefix, and their routes.
    Sysctl("net/ipv4/conf/all/promote_secondaries", "1", || {
        text!(sysctl_secondaries_removed)
    }),
    Sysctl("net/ipv4/conf/default/promote_secondaries", "1", || {
        text!(sysctl_secondaries_removed)
    }),
];

/// For a namespace with pods on a bridge; per-namespace since Linux 5.3. kernel: br_netfilter.
const BRIDGES: &[Sysctl] = &[
    Sysctl("net/bridge/bridge-nf-call-iptables", "1", || {
        text!(sysctl_bridges_unfiltered)
    }),
    Sysctl("net/bridge/bridge-nf-call-ip6tables", "1", || {
        text!(sysctl_bridges_unfiltered)
    }),
];

pub(crate) fn for_namespace(filter_bridges: bool) -> Vec<(String, String)> {
    let bridges = if filter_bridges { BRIDGES } else { &[] };
    NAMESPACE
        .iter()
        .chain(bridges)
        .map(|Sysctl(path, value, _)| ((*path).into(), (*value).into()))
        .collect()
}

/// The uplink's sysctls. `auto` enables SLAAC, which needs `accept_ra` 2 because forwarding is on.
pub(crate) fn for_uplink(auto: bool) -> Vec<(String, String)> {
    let per_link = |setting: &str, value: &str| {
        (
            format!("net/ipv6/conf/{UPLINK}/{setting}"),
            value.to_owned(),
        )
    };
    vec![
        per_link("accept_ra", if auto { "2" } else { "0" }),
        per_link("autoconf", if auto { "1" } else { "0" }),
        per_link("use_tempaddr", "0"),
        // No automatic link-local address: ipvlans share their parent's MAC address.
        per_link("addr_gen_mode", "1"),
    ]
}

/// The overlay link's sysctls: router advertisements from members are ignored.
pub(crate) fn for_overlay(link: &str) -> Vec<(String, String)> {
    vec![(format!("net/ipv6/conf/{link}/accept_ra"), "0".into())]
}

/// The sysctls of the node's end of the host link.
pub(crate) fn for_host_link(ipv6: bool) -> Vec<(String, String)> {
    let mut settings = for_host_end(HOST_LINK, ipv6);
    // With `arp_ignore`, a host answers only requests from the link's subnet, so send them from the
    // link's own address.
    settings.push((
        format!("net/ipv4/conf/{HOST_LINK}/arp_announce"),
        "2".into(),
    ));
    settings
}

/// The sysctls of the host's end: no router advertisements and no automatic addresses.
pub(crate) fn for_host_end(name: &str, ipv6: bool) -> Vec<(String, String)> {
    if !ipv6 {
        return Vec::new();
    }
    let per_link = |setting: &str, value: &str| {
        let path = format!("net/ipv6/conf/{name}/{setting}");
        (path, value.to_owned())
    };
    vec![per_link("accept_ra", "0"), per_link("addr_gen_mode", "1")]
}

/// The sysctls of the node's end of a NAT uplink. The link has no other neighbor than the host, so
/// duplicate address detection would only delay IPv6.
pub(crate) fn for_nat_uplink() -> Vec<(String, String)> {
    let mut settings = for_uplink(false);
    settings.push((format!("net/ipv6/conf/{UPLINK}/accept_dad"), "0".into()));
    settings
}

/// The sysctls of the host's end of a NAT uplink. IPv6 may be disabled for the host's new links by
/// default.
pub(crate) fn for_nat_end(name: &str, ipv6: bool) -> Vec<(String, String)> {
    let mut settings = for_host_end(name, ipv6);
    if ipv6 {
        settings.push((format!("net/ipv6/conf/{name}/disable_ipv6"), "0".into()));
    }
    settings
}

/// Whether IPv6 is enabled for new links in the calling thread's namespace.
pub fn new_links_have_ipv6() -> bool {
    let disabled = fs::read_to_string(file("net/ipv6/conf/default/disable_ipv6"));
    disabled.is_ok_and(|value| value.trim() == "0")
}

/// On a kernel without IPv6, all missing IPv6 sysctls are reported once, under this path.
const IPV6: &str = "net/ipv6";

/// Describes the consequence if this sysctl cannot be set.
fn consequence(path: &str) -> Text {
    match NAMESPACE
        .iter()
        .chain(BRIDGES)
        .find(|sysctl| sysctl.0 == path)
    {
        Some(Sysctl(_, _, consequence)) => consequence(),
        None if path == IPV6 => text!(sysctl_no_ipv6),
        None if path.ends_with("accept_ra") => {
            text!(sysctl_accepts_advertisements)
        }
        None => text!(sysctl_extra_addresses),
    }
}

fn file(path: &str) -> PathBuf {
    Path::new("/proc/sys").join(path)
}

/// Whether this kernel has IPv6; false if it was booted with `ipv6.disable=1`.
pub fn has_ipv6() -> bool {
    file("net/ipv6").join("conf").is_dir()
}

/// Reads the current values, omitting sysctls that this kernel lacks.
pub(crate) fn read(paths: &[String]) -> BTreeMap<String, String> {
    let value = |path: &String| {
        Some((
            path.clone(),
            fs::read_to_string(file(path)).ok()?.trim_end().to_owned(),
        ))
    };
    paths.iter().filter_map(value).collect()
}

/// Writes a sysctl. For the node's namespace a failure is not fatal; see [`FailureLog`].
pub(crate) fn write(path: &str, value: &str) -> io::Result<()> {
    fs::write(file(path), value)
}

/// Logs each missing or unwritable sysctl once, with its consequence.
#[derive(Debug, Default)]
pub(crate) struct FailureLog(BTreeSet<String>);

impl FailureLog {
    pub fn report(&mut self, path: &str, error: &io::Error) {
        let Some((sysctl, warning)) = self.find(path, error.kind(), has_ipv6()) else {
            return;
        };
        log!(WARN, warning, sysctl, %error);
    }

    /// Returns the sysctl to report and its warning; `None` if it was already reported.
    fn find<'a>(
        &mut self,
        path: &'a str,
        kind: ErrorKind,
        has_ipv6: bool,
    ) -> Option<(&'a str, Diagnostic)> {
        let ipv6_disabled = !has_ipv6 && path.starts_with("net/ipv6/");
        let path = if ipv6_disabled { IPV6 } else { path };
        if !self.0.insert(path.to_owned()) {
            return None;
        }
        let consequence = consequence(path);
        let warning = match kind {
            _ if ipv6_disabled => diagnostic!(W_NET_SYSCTL::ipv6_disabled, consequence),
            ErrorKind::NotFound if path.starts_with("net/bridge/") => {
                diagnostic!(W_NET_SYSCTL::no_br_netfilter, consequence)
            }
            ErrorKind::NotFound => diagnostic!(W_NET_SYSCTL::missing, consequence),
            _ => diagnostic!(W_NET_SYSCTL::not_writable, consequence),
        };
        Some((path, warning))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_sysctls_are_omitted() {
        let paths = ["net/ipv4/ip_forward".to_owned(), "net/none/such".to_owned()];
        assert_eq!(
            read(&paths).into_keys().collect::<Vec<_>>(),
            ["net/ipv4/ip_forward"]
        );
    }

    #[test]
    fn each_setting_is_reported_once() {
        let mut reported = FailureLog::default();
        reported.report("net/ipv4/ip_forward", &ErrorKind::NotFound.into());
        reported.report("net/ipv4/ip_forward", &ErrorKind::NotFound.into());
        assert_eq!(reported.0.len(), 1);
    }

    #[test]
    fn missing_ipv6_is_reported_once_with_its_fix() {
        let mut reported = FailureLog::default();
        let mut find = |path, has_ipv6| reported.find(path, ErrorKind::NotFound, has_ipv6);
        let forwarding = "net/ipv6/conf/all/forwarding";
        let disabled = diagnostic!(
            W_NET_SYSCTL::ipv6_disabled,
            consequence = text!(sysctl_no_ipv6)
        );
        assert_eq!(find(forwarding, false), Some((IPV6, disabled)));
        assert_eq!(find("net/ipv6/conf/uplink/accept_ra", false), None);
        // A single missing sysctl on a kernel with IPv6.
        let consequence = text!(sysctl_no_forwarding, family = "IPv6");
        let missing = diagnostic!(W_NET_SYSCTL::missing, consequence);
        assert_eq!(find(forwarding, true), Some((forwarding, missing)));
        assert_eq!(find(forwarding, true), None);
    }
}

//! IP forwarding on the host: enabled as narrowly as the kernel allows, and restored by the last
//! node unless another program has enabled it in the meantime.

use std::fs;

use super::registry::{self, ForwardingSysctl, Registry};
use crate::error::Error;
use crate::host_offload::{interface_index, interface_name};
use crate::sysctl;

const IPV6_CONF: &str = "net/ipv6/conf";

impl ForwardingSysctl {
    /// None if the interface is gone.
    fn path(self) -> Option<String> {
        match self {
            ForwardingSysctl::Ipv4(index) => interface_name(index).map(|name| ipv4_path(&name)),
            ForwardingSysctl::Ipv6 => Some(format!("{IPV6_CONF}/all/forwarding")),
        }
    }

    fn is_off(self) -> bool {
        self.path().is_some_and(|path| is(&path, "0"))
    }

    /// A sysctl that nodes leave unchanged, and that becomes 1 when another program enables
    /// forwarding for the whole host.
    fn indicator(self) -> String {
        match self {
            ForwardingSysctl::Ipv4(_) => "net/ipv4/ip_forward".into(),
            ForwardingSysctl::Ipv6 => format!("{IPV6_CONF}/default/forwarding"),
        }
    }

    /// Whether the switch is on only because of nodes.
    fn is_owned(self) -> bool {
        let taken_over = |before: &str| before == "0" && !is(&self.indicator(), "0");
        registry::claim(self).is_some_and(|before| !taken_over(&before))
    }

    fn set(self, value: &str) -> Result<(), Error> {
        match (self, self.path()) {
            (ForwardingSysctl::Ipv4(_), None) => Ok(()),
            (ForwardingSysctl::Ipv4(_), Some(path)) => write(&path, value),
            (ForwardingSysctl::Ipv6, _) => set_ipv6(value),
        }
    }
}

/// The forwarding that only nodes have enabled, and that the rules must therefore block.
#[derive(Debug, Default)]
pub(super) struct Guard {
    pub ipv4: bool,
    pub ipv6: bool,
    /// The interfaces that forward IPv6 anyway (`force_forwarding`, Linux 6.17).
    pub forced: Vec<u32>,
}

pub(super) fn guard(switches: &[ForwardingSysctl]) -> Guard {
    let mut guard = Guard::default();
    for switch in switches.iter().filter(|switch| switch.is_owned()) {
        match switch {
            ForwardingSysctl::Ipv4(_) => guard.ipv4 = true,
            ForwardingSysctl::Ipv6 => {
                guard.ipv6 = true;
                let forced = ipv6_interfaces("force_forwarding", "1");
                guard.forced = forced
                    .iter()
                    .filter_map(|name| interface_index(name))
                    .collect();
            }
        }
    }
    guard
}

/// Claims the switches that are off, before they are enabled.
pub(super) fn claim(registry: &Registry, switches: &[ForwardingSysctl]) -> Result<(), Error> {
    let mut off = switches.iter().filter(|switch| switch.is_off());
    off.try_for_each(|switch| {
        registry.claim(*switch, &read(&switch.indicator()).unwrap_or_default())
    })
}

/// Enables forwarding from the node's own `link`, and the claimed switches.
pub(super) fn enable(link: &str, switches: &[ForwardingSysctl]) -> Result<(), Error> {
    if is(&ipv4_path(link), "0") {
        write(&ipv4_path(link), "1")?;
    }
    let mut off = switches
        .iter()
        .filter(|switch| switch.is_off() && switch.is_owned());
    off.try_for_each(|switch| switch.set("1"))
}

pub(super) fn is_current(link: &str, switches: &[ForwardingSysctl]) -> bool {
    !is(&ipv4_path(link), "0") && !switches.iter().any(|switch| switch.is_off())
}

/// Disables the switches that no node needs, and drops the claims that others have taken over.
pub(super) fn restore_unused(registry: &Registry) -> Result<(), Error> {
    let needed = registry.needed();
    for switch in registry.claims() {
        if switch.is_owned() {
            if needed.contains(&switch) {
                continue;
            }
            switch.set("0")?;
        }
        registry.remove(&switch.to_string())?;
    }
    Ok(())
}

/// Sets `all/forwarding` and keeps every interface's own settings.
///
/// The kernel copies the value to all interfaces, which makes them ignore router advertisements,
/// and deletes the default routes learned on those whose `accept_ra` is not 2. Packet forwarding
/// itself depends on `all` alone (ip-sysctl.rst), so the interfaces are switched back.
fn set_ipv6(value: &str) -> Result<(), Error> {
    let other = if value == "1" { "0" } else { "1" };
    let mut saved = Vec::new();
    // In the order of restoring: `accept_ra` last.
    for (setting, old) in [
        ("forwarding", other),
        ("force_forwarding", "1"),
        ("accept_ra", "1"),
    ] {
        let names = ipv6_interfaces(setting, old).into_iter();
        saved.extend(names.map(|name| (format!("{IPV6_CONF}/{name}/{setting}"), old)));
    }
    // An interface may disappear at any time, so only the write to `all` is checked.
    for (path, _) in saved
        .iter()
        .filter(|(path, _)| path.ends_with("/accept_ra"))
    {
        let _ = sysctl::write(path, "2");
    }
    let written = write(&format!("{IPV6_CONF}/all/forwarding"), value);
    for (path, old) in &saved {
        let _ = sysctl::write(path, old);
    }
    written
}

/// The interfaces, including `default`, on which an IPv6 setting has this value.
fn ipv6_interfaces(setting: &str, value: &str) -> Vec<String> {
    let entries = fs::read_dir(format!("/proc/sys/{IPV6_CONF}"));
    let entries = entries.into_iter().flatten().flatten();
    entries
        .filter_map(|entry| entry.file_name().into_string().ok())
        .filter(|name| name != "all" && is(&format!("{IPV6_CONF}/{name}/{setting}"), value))
        .collect()
}

fn ipv4_path(interface: &str) -> String {
    format!("net/ipv4/conf/{interface}/forwarding")
}

fn read(path: &str) -> Option<String> {
    sysctl::read(&[path.to_owned()]).into_values().next()
}

fn is(path: &str, value: &str) -> bool {
    read(path).is_some_and(|found| found == value)
}

fn write(path: &str, value: &str) -> Result<(), Error> {
    sysctl::write(path, value)
        .map_err(|error| Error::nat(format!("setting the host's {path} to {value}"), error))
}

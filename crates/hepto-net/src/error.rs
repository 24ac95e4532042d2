//! The crate's errors, each with a stable code and, where possible, a suggested fix.

use std::io;
use std::net::IpAddr;
use std::path::PathBuf;

use hepto_diagnostic::{Diagnostic, Exit, Text, diagnostic, impl_error, text};

use crate::settings::{OpenPort, Proto, UplinkKind};

/// The minimum MTU of IPv6 in bytes (RFC 8200 §5).
const IPV6_MINIMUM_MTU: u32 = 1280;

/// A failure to create, change or remove a node's network.
#[derive(Debug)]
pub enum Error {
    /// A required capability is missing.
    Permission {
        /// The failed operation.
        what: String,
    },
    /// The namespace's name is taken by something that is not a network namespace.
    PinTaken {
        /// The path of the bind mount.
        path: PathBuf,
        /// The kind of file found there.
        found: Text,
    },
    /// The namespace's name is taken by a namespace that this node does not own.
    ForeignNamespace {
        /// The namespace's name.
        name: String,
        /// The marker found, or a description of its absence.
        found: Text,
        /// The marker of this node.
        wanted: String,
    },
    /// A namespace system call failed.
    Namespace {
        /// The failed operation and its target.
        what: String,
        /// The OS error.
        source: io::Error,
    },
    /// A netlink request failed.
    Netlink {
        /// The failed operation and its target.
        what: String,
        /// The OS error.
        source: io::Error,
    },
    /// A node address is already assigned to the host.
    HostAddress {
        /// The configured address.
        address: IpAddr,
        /// The host interface that has it.
        link: String,
    },
    /// Another ipvlan on the same parent has the address.
    AddressTaken {
        /// The configured address.
        address: IpAddr,
    },
    /// The parent is used by the other kind of virtual link, or by another exclusive user.
    ParentKind {
        /// The host's interface.
        parent: String,
        /// The configured kind.
        kind: UplinkKind,
        /// A description of the conflicting user.
        why: Text,
    },
    /// The parent is a port of a bridge, bond or team, which takes all its incoming traffic.
    ParentPort {
        /// The host's interface.
        parent: String,
        /// The bridge's, bond's or team's name.
        master: String,
    },
    /// The configured MTU is above the parent's.
    MtuAboveParent {
        /// The configured MTU, in bytes.
        mtu: u32,
        /// The host's interface.
        parent: String,
        /// Its MTU, in bytes.
        parent_mtu: u32,
    },
    /// The kernel has no driver for this kind of link.
    NoDriver {
        /// The configured kind.
        kind: UplinkKind,
    },
    /// The kernel has no veth driver, which the host link needs.
    NoVeth,
    /// A foreign link has the name of the host's end of the host link.
    HostLinkTaken {
        /// The link name.
        name: String,
    },
    /// A gateway is outside the prefixes of all node addresses.
    Gateway {
        /// The configured gateway.
        via: IpAddr,
        /// The OS error.
        source: io::Error,
    },
    /// The bandwidth limits could not be installed.
    Bandwidth {
        /// The OS error.
        source: io::Error,
    },
    /// Neither nft nor iptables is installed.
    NoFirewallTool,
    /// The tool could not load the rules.
    Firewall {
        /// The tool's name.
        tool: &'static str,
        /// Its error message.
        why: ToolError,
    },
    /// A NAT uplink needs nft on the host.
    NatTool,
    /// nft rejected the rules of a NAT uplink.
    NatRules {
        /// Its error message.
        why: ToolError,
    },
    /// A sysctl, file or socket of a NAT uplink could not be set up or removed.
    Nat {
        /// The operation.
        what: String,
        /// The kernel's error.
        source: io::Error,
    },
    /// A port that should be forwarded to the node is used on the host.
    PortInUse {
        /// The port.
        port: OpenPort,
        /// The host's address on which it is used.
        address: IpAddr,
    },
    /// The exception for a NAT uplink could not be added to, or removed from, another firewall.
    HostFirewall {
        /// The chain.
        chain: String,
        /// The host's end of the uplink.
        link: String,
        /// The tool's error message.
        why: ToolError,
    },
}

fn port_in_use(OpenPort { proto, port }: OpenPort, address: IpAddr) -> Diagnostic {
    let diagnostic = diagnostic!(E_NET_NAT_PORT, protocol = proto, port, address);
    match (proto, port) {
        // A website cannot move to another port, as the default fix suggests.
        (Proto::Tcp, 80 | 443) => diagnostic.with_fix(text!(nat_web_port_fix, port)),
        _ => diagnostic,
    }
}

impl_error!(Error);

impl Error {
    /// Returns the code, message, suggested fix and exit code.
    pub fn diagnostic(&self) -> Diagnostic {
        match self {
            Error::Permission { what } => {
                diagnostic!(E_NET_PERM, operation = what).with_exit(Exit::NoPermission)
            }
            Error::PinTaken { path, found } => {
                diagnostic!(E_NET_PIN, path = path.display(), object = found)
            }
            Error::ForeignNamespace {
                name,
                found,
                wanted,
            } => diagnostic!(E_NET_FOREIGN, name, found, expected = wanted),
            Error::Namespace { what, source } => {
                diagnostic!(E_NET_NAMESPACE, operation = what, error = source)
            }
            Error::Netlink { what, source } => {
                diagnostic!(E_NET_NETLINK, operation = what, error = source)
            }
            Error::HostAddress { address, link } => {
                diagnostic!(E_NET_ADDR_HOST::assigned_to_host, address, interface = link)
            }
            Error::AddressTaken { address } => diagnostic!(E_NET_ADDR_DUP::other_ipvlan, address),
            // A NAT uplink does not attach to its parent, so it never conflicts.
            Error::ParentKind { parent, kind, why } => match kind {
                UplinkKind::Ipvlan => {
                    diagnostic!(E_NET_PARENT_KIND::ipvlan, interface = parent, reason = why)
                }
                UplinkKind::Macvlan | UplinkKind::Nat => {
                    diagnostic!(E_NET_PARENT_KIND::macvlan, interface = parent, reason = why)
                }
            },
            Error::ParentPort { parent, master } => {
                diagnostic!(E_NET_PARENT_PORT, interface = parent, bridge = master)
            }
            Error::MtuAboveParent {
                mtu,
                parent: interface,
                parent_mtu: limit,
            } => {
                if *limit >= IPV6_MINIMUM_MTU {
                    diagnostic!(E_NET_MTU_PARENT::lower_or_raise, mtu, interface, limit)
                } else {
                    diagnostic!(E_NET_MTU_PARENT::below_ipv6_minimum, mtu, interface, limit)
                }
            }
            Error::NoDriver { kind } => match kind {
                UplinkKind::Ipvlan => diagnostic!(E_NET_IPVLAN::no_driver),
                UplinkKind::Macvlan => diagnostic!(E_NET_MACVLAN::no_driver),
                UplinkKind::Nat => diagnostic!(E_NET_VETH::no_driver_for_nat),
            },
            Error::NoVeth => diagnostic!(E_NET_VETH::no_driver_for_host_link),
            Error::HostLinkTaken { name } => diagnostic!(E_NET_HOST_LINK::name_taken, name),
            Error::Gateway { via, source } => {
                diagnostic!(E_NET_GATEWAY, address = via, error = source)
            }
            Error::Bandwidth { source } => diagnostic!(E_NET_BANDWIDTH, error = source),
            Error::NoFirewallTool => diagnostic!(E_NET_FIREWALL_TOOL),
            Error::Firewall { tool, why } => {
                diagnostic!(E_NET_FIREWALL, program = tool, error = why)
            }
            Error::NatTool => diagnostic!(E_NET_NAT_TOOL),
            Error::NatRules { why } => diagnostic!(E_NET_NAT_RULES, error = why),
            Error::Nat { what, source } => diagnostic!(E_NET_NAT, operation = what, error = source),
            Error::PortInUse { port, address } => port_in_use(*port, *address),
            Error::HostFirewall { chain, link, why } => {
                diagnostic!(E_NET_NAT_FIREWALL, chain, interface = link, error = why)
            }
        }
    }

    /// Wraps a failed namespace system call, or returns [`Error::Permission`].
    pub(crate) fn namespace(what: impl Into<String>, source: impl Into<io::Error>) -> Error {
        let what = what.into();
        let source = source.into();
        match source.kind() {
            io::ErrorKind::PermissionDenied => Error::Permission { what },
            _ => Error::Namespace { what, source },
        }
    }

    /// Wraps a failed netlink request, or returns [`Error::Permission`].
    pub(crate) fn netlink(what: impl Into<String>, source: impl Into<io::Error>) -> Error {
        let what = what.into();
        let source = source.into();
        match source.kind() {
            io::ErrorKind::PermissionDenied => Error::Permission { what },
            _ => Error::Netlink { what, source },
        }
    }

    /// A failed operation on the host's side of a NAT uplink.
    pub(crate) fn nat(what: String, source: io::Error) -> Error {
        match source.kind() {
            io::ErrorKind::PermissionDenied => Error::Permission { what },
            _ => Error::Nat { what, source },
        }
    }

    /// The errno of a failed system call or netlink request.
    pub(crate) fn errno(&self) -> Option<i32> {
        match self {
            Error::Namespace { source, .. }
            | Error::Netlink { source, .. }
            | Error::Bandwidth { source } => source.raw_os_error(),
            _ => None,
        }
    }
}

/// A failure of an external program, such as nft or iptables.
#[derive(Debug, thiserror::Error)]
pub enum ToolError {
    /// The named program was not found.
    #[error("{0} is not installed")]
    NotInstalled(&'static str),
    /// The program could not be run.
    #[error("{}: {source}", program.display())]
    Spawn {
        /// The program's path.
        program: PathBuf,
        /// The OS error.
        source: io::Error,
    },
    /// The program failed with this first line on stderr, if any.
    #[error("{}", .0.as_deref().unwrap_or("it failed without output"))]
    Failed(Option<String>),
}

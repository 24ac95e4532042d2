//! Renders k3s's config file as a pure function of the node's settings and `k3s.args`.
//!
//! k3s reads a YAML mapping of its flags (`k3s server --config FILE`), where a list stands for a
//! repeated flag. Every string is written as a JSON string. That is a valid YAML scalar, and keeps
//! YAML from reinterpreting `0600`, `yes` or `fd00::1`.

pub mod timers;

use std::fmt;
use std::net::IpAddr;

use hepto_base::name::NodeName;
use ipnet::IpNet;

use crate::extra_args::{Argument, parse};
use crate::{CONFIG_DIR, DATA_DIR, Role};

/// Volume plugin directory for the kubelet and the controller manager. They create it, by default
/// in the host's /usr/libexec. This path is private to the node.
const VOLUME_PLUGIN_DIR: &str = "/var/lib/kubelet/volume-plugins";
/// The port of the API server, and of k3s's own supervisor API.
pub const API_PORT: u16 = 6443;

/// List flags that the operator's value replaces instead of extending: `--disable=servicelb`
/// enables Traefik again, and `--disable=` enables everything. An empty name is never passed on,
/// because k3s would match it against all bundled manifests (`shouldDisableFile` in its
/// pkg/deploy).
const REPLACED_LISTS: &[&str] = &["disable"];

/// The method by which k3s finds or creates its cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum Join {
    /// No explicit target. A master uses or creates its datastore; an agent uses the masters it
    /// knows.
    #[default]
    Implicit,
    /// Create the cluster as the first of several masters (`cluster-init`).
    Bootstrap,
    /// Join through this master, which is serving.
    Via(NodeName),
    /// Reset the cluster to this master alone (`cluster-reset`), from its own data or from a
    /// snapshot. k3s exits when the reset is complete.
    Reset {
        /// Sandbox path of the snapshot. Filled in when k3s is started.
        from: Option<String>,
    },
}

/// Inputs for the config file. Secrets are not among them; they have their own files.
#[derive(Debug, Clone)]
pub struct Arguments {
    /// Selects the server or agent flags.
    pub role: Role,
    /// Name of this node, in the mesh and in Kubernetes.
    pub node: NodeName,
    /// Names of the masters, in config order. Agents connect by name, so that masters can move.
    pub masters: Vec<NodeName>,
    /// Whether the node has etcd data. A master keeps it when it becomes the only one.
    pub has_etcd: bool,
    /// Join method in an HA cluster. Chosen again for each start.
    pub join: Join,
    /// This node's overlay addresses, IPv4 first.
    pub addresses: Vec<IpAddr>,
    /// The cluster's pod prefixes in order; IPv4 first.
    pub pods: Vec<IpNet>,
    /// The cluster's service prefixes in order; the first decides the API server's family.
    pub services: Vec<IpNet>,
    /// Name of the overlay interface.
    pub link: String,
    /// Addresses advertised to clients outside the cluster.
    pub external: Vec<IpAddr>,
    /// Listen only on the overlay address. Used only if no firewall closes the ports, because the
    /// kubelet loses its other addresses and charts that use 127.0.0.1 break.
    pub bind_overlay: bool,
    /// Whether hepto-node created the cluster. Such a cluster gets defaults that would harm an
    /// existing one: `disable: traefik` deletes a running Traefik, and `secrets-encryption` cannot
    /// simply be turned on.
    pub created_by_hepto: bool,
    /// Kubelet arguments derived from the machine: reservations (`system-reserved=…`,
    /// `kube-reserved=…`) and limitations that the kubelet must tolerate.
    pub kubelet: Vec<String>,
    /// The operator's `k3s.args`, in k3s's command-line syntax.
    pub extra: Vec<String>,
}

impl Arguments {
    /// Returns the arguments of a node in a new cluster, without any masters or addresses.
    pub fn new(role: Role, node: NodeName) -> Arguments {
        Arguments {
            role,
            node,
            masters: Vec::new(),
            has_etcd: false,
            join: Join::Implicit,
            addresses: Vec::new(),
            pods: Vec::new(),
            services: Vec::new(),
            link: String::new(),
            external: Vec::new(),
            bind_overlay: false,
            created_by_hepto: true,
            kubelet: Vec::new(),
            extra: Vec::new(),
        }
    }

    /// Returns the only master, or the first of several.
    pub fn first_master(&self) -> &str {
        self.masters.first().map_or("", NodeName::as_str)
    }

    /// Returns whether the cluster has several masters (high availability).
    pub fn is_ha(&self) -> bool {
        self.masters.len() > 1
    }

    /// Returns whether a server's datastore is etcd, with which k3s also elects leaders.
    pub fn uses_etcd(&self) -> bool {
        self.is_ha() || self.has_etcd
    }

    /// Removes all IPv6 addresses and prefixes. On a kernel without IPv6, k3s would not find them
    /// on its interface.
    #[must_use]
    pub fn without_ipv6(mut self) -> Self {
        self.addresses.retain(IpAddr::is_ipv4);
        self.external.retain(IpAddr::is_ipv4);
        self.pods.retain(|net| net.addr().is_ipv4());
        self.services.retain(|net| net.addr().is_ipv4());
        self
    }
}

/// The value of one flag.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Value {
    Flag,
    Text(String),
    List(Vec<String>),
}

impl fmt::Display for Value {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Value::Flag => f.write_str("true"),
            Value::Text(text) => f.write_str(&quoted(text)),
            Value::List(items) => {
                let items: Vec<String> = items.iter().map(|item| quoted(item)).collect();
                write!(f, "[{}]", items.join(", "))
            }
        }
    }
}

/// Returns a YAML double-quoted scalar. All JSON escapes are valid in YAML. JSON does not escape
/// control characters above U+007E, but `extra_args::check` has rejected those.
fn quoted(text: &str) -> String {
    serde_json::Value::from(text).to_string()
}

/// An ordered mapping of flags to values.
#[derive(Debug, Default)]
struct Flags(Vec<(String, Value)>);

impl Flags {
    fn text(&mut self, name: &str, value: impl Into<String>) {
        self.0.push((name.to_owned(), Value::Text(value.into())));
    }

    fn flag(&mut self, name: &str) {
        self.0.push((name.to_owned(), Value::Flag));
    }

    fn list<T: Into<String>>(&mut self, name: &str, values: impl IntoIterator<Item = T>) {
        self.0.push((
            name.to_owned(),
            Value::List(values.into_iter().map(Into::into).collect()),
        ));
    }

    /// Merges the operator's arguments: lists are extended, single values replaced, new flags
    /// added.
    fn merge(&mut self, extra: Vec<Argument>) {
        for (name, mut values) in grouped(extra) {
            if is_replaced_list(&name) {
                values = split_names(&values);
                if values.is_empty() {
                    self.0.retain(|(existing, _)| *existing != name);
                    continue;
                }
            }
            let given = match values.as_slice() {
                [None] => Value::Flag,
                [Some(one)] => Value::Text(one.clone()),
                // In a repeated flag, k3s treats a missing value as `true`.
                many => Value::List(
                    many.iter()
                        .map(|value| value.clone().unwrap_or("true".into()))
                        .collect(),
                ),
            };
            let Some((_, ours)) = self.0.iter_mut().find(|(existing, _)| *existing == name) else {
                self.0.push((name, given));
                continue;
            };
            match (&mut *ours, given) {
                (Value::List(list), Value::Text(one)) if !is_replaced_list(&name) => list.push(one),
                (Value::List(list), Value::List(many)) if !is_replaced_list(&name) => {
                    list.extend(many)
                }
                (ours, given) => *ours = given,
            }
        }
    }
}

fn is_replaced_list(name: &str) -> bool {
    REPLACED_LISTS.contains(&name)
}

/// Splits the values at commas, as k3s does, and drops empty names.
fn split_names(values: &[Option<String>]) -> Vec<Option<String>> {
    let names = values.iter().flatten().flat_map(|value| value.split(','));
    names
        .map(str::trim)
        .filter(|name| !name.is_empty())
        .map(|name| Some(name.to_owned()))
        .collect()
}

/// Groups the values by flag name, in order of first appearance.
fn grouped(arguments: Vec<Argument>) -> Vec<(String, Vec<Option<String>>)> {
    let mut groups: Vec<(String, Vec<Option<String>>)> = Vec::new();
    for argument in arguments {
        match groups.iter_mut().find(|(name, _)| *name == argument.name) {
            Some((_, values)) => values.push(argument.value),
            None => groups.push((argument.name, vec![argument.value])),
        }
    }
    groups
}

/// Renders k3s's config file.
///
/// `arguments.extra` must have passed [`check`](crate::extra_args::check). It is ignored if it
/// cannot be parsed.
pub fn render(arguments: &Arguments) -> String {
    let mut flags = common(arguments);
    if arguments.role == Role::Server {
        server(&mut flags, arguments);
    }
    match (&arguments.join, arguments.role) {
        (Join::Via(master), _) => flags.text("server", url(master)),
        (Join::Bootstrap, _) => flags.flag("cluster-init"),
        (Join::Implicit, Role::Agent) => flags.text("server", url(arguments.first_master())),
        (Join::Reset { from }, _) => {
            flags.flag("cluster-reset");
            if let Some(from) = from {
                flags.text("cluster-reset-restore-path", from);
            }
        }
        (Join::Implicit, Role::Server) => {}
    }
    flags.merge(parse(&arguments.extra).unwrap_or_default());
    let mut text = String::from(
        "# Written by hepto-node at each start: set `k3s.args` in the node's own file instead.\n",
    );
    for (name, value) in &flags.0 {
        text.push_str(&format!("{name}: {value}\n"));
    }
    text
}

/// Returns the URL of a master's API server.
fn url(master: &str) -> String {
    format!("https://{master}:{API_PORT}")
}

/// Extracts the master's name from a URL that [`render`] wrote.
pub fn master_at(url: &str) -> Option<NodeName> {
    let (master, _) = url.strip_prefix("https://")?.rsplit_once(':')?;
    master.parse().ok()
}

/// Returns the flags shared by servers and agents.
fn common(arguments: &Arguments) -> Flags {
    let mut flags = Flags::default();
    flags.text("data-dir", DATA_DIR);
    flags.text("node-name", arguments.node.as_str());
    // The same families as the CIDRs.
    flags.text("node-ip", joined(&arguments.addresses));
    if !arguments.external.is_empty() {
        flags.text("node-external-ip", joined(&arguments.external));
    }
    flags.text("flannel-iface", &arguments.link);
    flags.text("token-file", format!("{CONFIG_DIR}/token"));
    flags.text("resolv-conf", format!("{CONFIG_DIR}/resolv.conf"));
    // The host's own iptables or containerd may be of any age.
    flags.flag("prefer-bundled-bin");
    // Tuned for homes: fewer datastore writes, and a short outage does not mark the node as lost
    // (the server's grace period is 120 s).
    flags.list(
        "kubelet-arg",
        [
            "node-status-update-frequency=20s".to_owned(),
            format!("volume-plugin-dir={VOLUME_PLUGIN_DIR}"),
        ]
        .into_iter()
        .chain(arguments.kubelet.iter().cloned()),
    );
    // The conntrack limits belong to the host. kube-proxy cannot set them in a network namespace.
    flags.list("kube-proxy-arg", ["conntrack-max-per-core=0"]);
    flags
}

/// Adds the server-only flags.
fn server(flags: &mut Flags, arguments: &Arguments) {
    if arguments.bind_overlay
        && let Some(address) = arguments.addresses.first()
    {
        flags.text("bind-address", address.to_string());
    }
    // Must have the family of the first service prefix, or the API server refuses to start.
    if let Some(address) = advertised(arguments) {
        flags.text("advertise-address", address.to_string());
    }
    // k3s keeps one certificate for all masters, with the names configured on each of them.
    let others = arguments
        .masters
        .iter()
        .filter(|name| **name != arguments.node);
    let names = std::iter::once(&arguments.node).chain(others);
    let addresses = arguments.addresses.iter().map(IpAddr::to_string);
    flags.list("tls-san", names.map(NodeName::to_string).chain(addresses));
    // Plain routes over the overlay, which the tunnel follows. A second encapsulation would cost 50
    // bytes.
    flags.text("flannel-backend", "host-gw");
    // Pods have unique local addresses, so their egress uses the node's public address.
    flags.flag("flannel-ipv6-masq");
    flags.text("cluster-cidr", joined(&arguments.pods));
    flags.text("service-cidr", joined(&arguments.services));
    // Kubelets are reached directly through the mesh.
    flags.text("egress-selector-mode", "disabled");
    flags.text("agent-token-file", format!("{CONFIG_DIR}/agent-token"));
    flags.text("write-kubeconfig-mode", "0600");
    flags.list("kube-apiserver-arg", [timers::TOLERATION]);
    let grace_seconds = timers::NODE_GRACE_PERIOD.as_secs();
    let mut controller_args = vec![
        format!("node-monitor-grace-period={grace_seconds}s"),
        format!("flex-volume-plugin-dir={VOLUME_PLUGIN_DIR}"),
    ];
    if arguments.uses_etcd() {
        controller_args.extend(timers::LEADER_LEASE.iter().map(ToString::to_string));
    }
    flags.list("kube-controller-manager-arg", controller_args);
    if arguments.uses_etcd() {
        flags.list("etcd-arg", timers::ETCD.iter().copied());
        for component in ["kube-scheduler-arg", "kube-cloud-controller-manager-arg"] {
            flags.list(component, timers::LEADER_LEASE.iter().copied());
        }
    }
    if arguments.created_by_hepto {
        flags.flag("secrets-encryption");
        flags.list("disable", ["traefik", "servicelb"]);
    }
}

/// Returns the address that the API server advertises to agents.
fn advertised(arguments: &Arguments) -> Option<IpAddr> {
    let wants_v4 = arguments
        .services
        .first()
        .is_none_or(|prefix| prefix.addr().is_ipv4());
    let matching = arguments
        .addresses
        .iter()
        .find(|address| address.is_ipv4() == wants_v4);
    matching.or(arguments.addresses.first()).copied()
}

fn joined<T: ToString>(items: &[T]) -> String {
    let items: Vec<_> = items.iter().map(T::to_string).collect();
    items.join(",")
}

#[cfg(test)]
pub(crate) mod tests;

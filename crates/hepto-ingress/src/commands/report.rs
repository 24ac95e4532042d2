//! The output of the `ingress` commands.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::net::IpAddr;
use std::thread;

use hepto_base::table;
use hepto_diagnostic::{Code, Diagnostic, diagnostic, text};
use hepto_ingress_failover::{DnsRole, FamilyState, ReachabilityStatus};
use schemars::JsonSchema;
use serde::Serialize;

use super::admin::Overview;
use crate::cluster::install::Pending;
use crate::cluster::installed::InstalledChart;
use crate::model::certificate_expiry::{CertificateState, HostCertificate, rfc3339};
use crate::model::chart::Chart;
use crate::model::node_status::IngressNode;
use crate::model::object_names::ISSUER;
use crate::model::setup::Settings;

const MAX_CONCURRENT_LOOKUPS: usize = 16;

/// The results of DNS lookups, by name.
type Records = BTreeMap<String, Vec<IpAddr>>;

/// The `--json` output of `ingress enable`, `ingress disable` and `ingress status`.
#[derive(Debug, Default, Serialize, JsonSchema)]
pub struct IngressReport {
    /// Whether `ingress enable` has set up the cluster.
    enabled: bool,
    /// Whether this command has changed the settings.
    changed: bool,
    /// The object that shows that the cluster has its own ingress controller, which is kept.
    existing_controller: Option<String>,
    /// The object that shows that the cluster has its own cert-manager, which is kept.
    existing_cert_manager: Option<String>,
    /// The Helm charts of hepto-node that have a running pod.
    // Optional in the schema, like every key that an earlier release lacks.
    #[schemars(skip_serializing_if = "Vec::is_empty")]
    charts: Vec<InstalledChart>,
    /// The dynamic DNS provider, or null if the nodes do not update DNS.
    provider: Option<String>,
    /// The names that should point to an ingress node.
    names: Vec<Name>,
    /// The nodes whose owners have opted in.
    nodes: Vec<Node>,
    /// The agents that an administrator has approved, whether or not they have opted in.
    approved_agents: Vec<String>,
    /// The hosts of all Ingresses.
    sites: Vec<Site>,
    /// The problems that concern no single node.
    problems: Vec<Diagnostic>,
}

#[derive(Debug, Serialize, JsonSchema)]
struct Name {
    /// The DNS name.
    name: String,
    /// What it resolves to on this machine. Null for a wildcard, and outside of `ingress status`.
    addresses: Option<Vec<IpAddr>>,
    /// The ingress nodes that have one of these addresses.
    nodes: Vec<String>,
}

#[derive(Debug, Serialize, JsonSchema)]
struct Node {
    /// The node's name.
    name: String,
    /// Whether it is a master or an approved agent. If not, it serves no visitors.
    approved: bool,
    /// Whether Kubernetes reports it as Ready. If not, the other fields are its last report.
    ready: bool,
    /// Reachability over IPv4.
    ipv4: Family,
    /// Reachability over IPv6.
    ipv6: Family,
    /// `active`, `standby` or `unavailable`; null without DNS updates.
    #[schemars(with = "Option<String>")]
    dns: Option<DnsRole>,
    /// The causes of failed checks and DNS updates.
    problems: Vec<Diagnostic>,
}

#[derive(Debug, Serialize, JsonSchema)]
struct Family {
    #[serde(flatten)]
    status: ReachabilityStatus,
}

#[derive(Debug, Serialize, JsonSchema)]
struct Site {
    #[serde(flatten)]
    host: Name,
    /// The Ingress, as `NAMESPACE/NAME`.
    ingress: String,
    /// `valid`, `expiring`, `untrusted`, `expired`, `invalid`, `missing`, `not-requested` or `unknown`.
    #[schemars(with = "String")]
    certificate: CertificateState,
    /// When the certificate expires (RFC 3339).
    expires: Option<String>,
    /// Why the last attempt to obtain a certificate failed. Null while another is in progress.
    #[schemars(skip_serializing_if = "Option::is_none")]
    last_error: Option<String>,
    /// When the next attempt is due (RFC 3339). Null while it waits for a reachable ingress node.
    #[schemars(skip_serializing_if = "Option::is_none")]
    next_attempt: Option<String>,
}

impl IngressReport {
    /// Returns the report of `ingress status`, with the records from this thread's resolver.
    pub fn with_lookups(overview: &Overview) -> IngressReport {
        let names = overview.settings.iter().flat_map(|setup| &setup.names);
        let hosts = overview.hosts.iter().map(|site| &site.host);
        let names: Vec<_> = names
            .chain(hosts)
            .filter(|name| !name.contains('*'))
            .collect();
        IngressReport::new(overview, &resolve(&names))
    }

    /// Returns the report of the other commands. It has no lookups: a resolver would cache the
    /// absence of a record that is about to be created.
    pub fn after_change(overview: &Overview, changed: bool) -> IngressReport {
        let report = IngressReport::new(overview, &Records::new());
        IngressReport { changed, ..report }
    }

    /// Joins the cluster's state with the DNS records. A name without a record was not looked up.
    fn new(overview: &Overview, records: &Records) -> IngressReport {
        let is_approved = |node: &IngressNode| overview.is_approved(node);
        let nodes = overview.nodes.iter();
        let nodes = nodes
            .map(|node| Node::new(node, is_approved(node)))
            .collect();
        let Some(settings) = &overview.settings else {
            return IngressReport {
                nodes,
                ..IngressReport::default()
            };
        };
        let (approved, unapproved): (Vec<_>, Vec<_>) =
            overview.nodes.iter().cloned().partition(is_approved);
        let name = |name: &String| Name::new(name, records, &approved);
        let sites = overview.hosts.iter();
        let sites = sites.map(|site| Site::new(name(&site.host), site));
        let mut problems = setup_problems(overview, settings);
        let awaits_approval =
            |node: &IngressNode| diagnostic!(W_INGRESS_INCOMPLETE::unapproved, node = &node.name);
        problems.extend(unapproved.iter().map(awaits_approval));
        let record_problem = |(host, addresses): (&String, &Vec<IpAddr>)| {
            record_problem(host, addresses, settings, &approved)
        };
        problems.extend(records.iter().filter_map(record_problem));
        problems.extend(overview.hosts.iter().filter_map(|site| site.diagnostic()));
        IngressReport {
            enabled: true,
            changed: false,
            existing_controller: settings.existing_controller.clone(),
            existing_cert_manager: settings.existing_cert_manager.clone(),
            charts: overview.charts.clone(),
            provider: settings.dns.as_ref().map(|dns| dns.provider.clone()),
            names: settings.names.iter().map(name).collect(),
            nodes,
            approved_agents: overview.approved_agents.clone(),
            sites: sites.collect(),
            problems,
        }
    }

    /// Returns the output of `ingress status`.
    pub fn text(&self) -> String {
        if !self.enabled {
            let hint = "To publish websites: hepto-node ingress enable --help";
            return format!("ingress is not enabled. {hint}\n");
        }
        let mut text = self.summary();
        if !self.nodes.is_empty() {
            let rows = self.nodes.iter().map(Node::row);
            text += &format!("\n{}", table(&["NODE", "IPV4", "IPV6", "DNS"], rows));
        }
        if !self.sites.is_empty() {
            let headers = ["SITE", "INGRESS", "POINTS TO", "CERTIFICATE"];
            text += &format!("\n{}", table(&headers, self.sites.iter().map(Site::row)));
        }
        for node in self.nodes.iter().filter(|node| node.ready && node.approved) {
            for problem in &node.problems {
                let _ = write!(text, "\n{}: {problem}\n", node.name);
            }
        }
        for problem in &self.problems {
            let _ = write!(text, "\n{problem}\n");
        }
        text
    }

    /// Returns the end of the output of `ingress enable`.
    pub fn next_steps(&self) -> String {
        let mut text = if self.changed {
            "ingress is enabled.\n".to_owned()
        } else {
            "ingress is enabled; the settings are unchanged.\n".to_owned()
        };
        let annotation = match self.existing_cert_manager {
            None => "kubernetes.io/tls-acme: \"true\"".to_owned(),
            Some(_) => format!("cert-manager.io/cluster-issuer: {ISSUER}"),
        };
        if self.existing_controller.is_none() {
            let _ = writeln!(
                text,
                "A site is an Ingress with a tls section and the annotation {annotation}"
            );
        }
        text + "The checks and the DNS updates take a few minutes: hepto-node ingress status\n"
    }

    /// Returns the output of `ingress disable`.
    pub fn disabled_text(&self) -> String {
        let mut text = if self.changed {
            "ingress is disabled. Ingresses, certificates and DNS records remain.\n"
        } else {
            "ingress was not enabled.\n"
        }
        .to_owned();
        if !self.nodes.is_empty() {
            let nodes = join(self.nodes.iter().map(|node| &node.name));
            let _ = writeln!(
                text,
                "To close ports 80 and 443, run hepto-node ingress opt-out on: {nodes}"
            );
        }
        text
    }

    fn summary(&self) -> String {
        let own = |object| format!("the cluster's own ({object})");
        let mut text = String::new();
        let mut line = |label: &str, value: &str| text += &format!("{label:14}{value}\n");
        match (&self.existing_controller, &self.existing_cert_manager) {
            (Some(controller), _) => line("controller", &own(controller)),
            (None, cert_manager) => {
                line("controller", &self.with_version("Traefik", Chart::Traefik));
                let ours = || self.with_version("cert-manager", Chart::CertManager);
                line(
                    "certificates",
                    &cert_manager.as_ref().map_or_else(ours, own),
                );
            }
        }
        line("DNS updates", self.provider.as_deref().unwrap_or("none"));
        if !self.approved_agents.is_empty() {
            line("approved", &self.approved_agents.join(", "));
        }
        for name in &self.names {
            match name.addresses {
                Some(_) => line("name", &format!("{} -> {}", name.name, name.target())),
                None => line("name", &name.name),
            }
        }
        text
    }

    fn with_version(&self, title: &str, chart: Chart) -> String {
        let Some(installed) = self.charts.iter().find(|known| known.chart == chart) else {
            return title.into();
        };
        match &installed.image_tag {
            Some(tag) => format!("{title} {tag} (chart {})", installed.version),
            None => format!("{title} (chart {})", installed.version),
        }
    }
}

impl Name {
    fn new(name: &str, records: &Records, nodes: &[IngressNode]) -> Name {
        let addresses = records.get(name);
        let has_address = |node: &&IngressNode| {
            let own = [node.status.ipv4.address, node.status.ipv6.address];
            addresses
                .into_iter()
                .flatten()
                .any(|ip| own.contains(&Some(*ip)))
        };
        let nodes = nodes.iter().filter(has_address);
        Name {
            name: name.into(),
            addresses: addresses.cloned(),
            nodes: nodes.map(|node| node.name.clone()).collect(),
        }
    }

    fn target(&self) -> String {
        match self.addresses.as_deref() {
            None => "-".into(),
            Some([]) => "nothing".into(),
            Some(addresses) if self.nodes.is_empty() => join(addresses),
            Some(_) => join(&self.nodes),
        }
    }
}

impl Node {
    fn new(node: &IngressNode, approved: bool) -> Node {
        let status = &node.status;
        let problems = status.problems.iter();
        let problems = problems.map(|problem| {
            Diagnostic::received(
                Code::received(&problem.code),
                &problem.message,
                problem.fix.as_deref(),
            )
            .with_details(problem.details.clone())
        });
        Node {
            name: node.name.clone(),
            approved,
            ready: node.is_ready,
            ipv4: Family::new(&status.ipv4),
            ipv6: Family::new(&status.ipv6),
            dns: Some(status.dns).filter(|role| *role != DnsRole::Unknown),
            problems: problems.collect(),
        }
    }

    fn row(&self) -> [String; 4] {
        let state = |family: &Family| match (self.approved, self.ready) {
            (false, _) => "awaiting approval".into(),
            (true, false) => "node not ready".into(),
            (true, true) => family.status.state.to_string().replace('-', " "),
        };
        let is_serving = self.approved && self.ready;
        let dns = match self.dns {
            Some(role) if is_serving => role.to_string(),
            _ => "-".into(),
        };
        let ipv4 = state(&self.ipv4);
        let ipv6 = state(&self.ipv6);
        [self.name.clone(), ipv4, ipv6, dns]
    }
}

impl Family {
    fn new(status: &ReachabilityStatus) -> Family {
        let mut status = status.clone();
        if status.state == FamilyState::Unknown {
            status.state = FamilyState::Unchecked;
        }
        Family { status }
    }
}

impl Site {
    fn new(host: Name, certificate: &HostCertificate) -> Site {
        let failure = certificate.issuance.failure.as_ref();
        Site {
            host,
            ingress: certificate.ingress.clone(),
            certificate: certificate.state,
            expires: certificate.expiry(),
            last_error: failure.map(|failure| failure.error.clone()),
            next_attempt: failure.and_then(|failure| failure.next_attempt.map(rfc3339)),
        }
    }

    fn row(&self) -> [String; 4] {
        let mut certificate = self.certificate.to_string().replace('-', " ");
        if let Some((date, _)) = self.expires.as_ref().and_then(|time| time.split_once('T')) {
            certificate += &format!(" (until {date})");
        }
        if let Some(time) = &self.next_attempt {
            certificate += &format!(", next attempt at {time}");
        }
        let host = &self.host;
        let ingress = self.ingress.clone();
        [host.name.clone(), ingress, host.target(), certificate]
    }
}

fn setup_problems(overview: &Overview, settings: &Settings) -> Vec<Diagnostic> {
    let mut problems = Vec::new();
    if overview.nodes.is_empty() {
        problems.push(diagnostic!(W_INGRESS_INCOMPLETE::no_node));
    }
    problems.extend(overview.pending.iter().map(Pending::diagnostic));
    let charts = overview.charts.iter();
    problems.extend(charts.filter_map(InstalledChart::diagnostic));
    if let (Some(object), None) = (&settings.existing_controller, &settings.ingress_class) {
        problems.push(diagnostic!(W_INGRESS_INCOMPLETE::no_class, object));
    }
    problems
}

fn record_problem(
    host: &String,
    addresses: &[IpAddr],
    settings: &Settings,
    nodes: &[IngressNode],
) -> Option<Diagnostic> {
    let fix = match (settings.names.first(), settings.names.contains(host)) {
        (Some(name), false) => text!(ingress_fix_cname, name),
        (_, true) if settings.dns.is_some() => text!(ingress_fix_update),
        _ => text!(ingress_fix_record),
    };
    if addresses.is_empty() {
        return Some(diagnostic!(W_INGRESS_HOST::unresolved, host, fix));
    }
    let may_serve = |node: &IngressNode, address: &IpAddr| {
        let status = &node.status;
        let family = if address.is_ipv4() {
            &status.ipv4
        } else {
            &status.ipv6
        };
        // A node may not know its public address before its first check.
        let is_unknown = family.address.is_none() && family.state == FamilyState::Unchecked;
        node.is_ready && (is_unknown || status.usable_addresses().contains(address))
    };
    let is_wrong = |address: &&IpAddr| !nodes.iter().any(|node| may_serve(node, address));
    let wrong: Vec<&IpAddr> = addresses.iter().filter(is_wrong).collect();
    let addresses = join(&wrong);
    (!wrong.is_empty()).then(|| diagnostic!(W_INGRESS_HOST::elsewhere, host, addresses, fix))
}

/// Looks up each name. One that does not resolve has no addresses.
fn resolve(names: &[&String]) -> Records {
    let lookup = |name: &str| {
        // The final dot disables the search domains.
        let addresses = hepto_ddns::lookup(&format!("{name}.")).unwrap_or_default();
        (name.to_owned(), addresses.into_iter().collect::<Vec<_>>())
    };
    let mut records = BTreeMap::new();
    for names in names.chunks(MAX_CONCURRENT_LOOKUPS) {
        thread::scope(|scope| {
            let lookups = names.iter().map(|name| scope.spawn(|| lookup(name)));
            let lookups: Vec<_> = lookups.collect();
            records.extend(lookups.into_iter().filter_map(|lookup| lookup.join().ok()));
        });
    }
    records
}

fn join(items: impl IntoIterator<Item: ToString>) -> String {
    items
        .into_iter()
        .map(|item| item.to_string())
        .collect::<Vec<_>>()
        .join(", ")
}

#[cfg(test)]
mod tests;

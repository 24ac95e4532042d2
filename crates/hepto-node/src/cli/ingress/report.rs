//! The output of the `ingress` commands.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::net::IpAddr;

use hepto_base::{Timestamp, table};
use hepto_diagnostic::{Code, Diagnostic, diagnostic, text};
use hepto_kube::ingress::{
    Chart, FamilyStatus, HostCertificate, ISSUER, IngressNode, InstalledChart, Overview, Pending,
    Settings, UNCHECKED,
};
use schemars::JsonSchema;
use serde::Serialize;

use crate::status::format::{join, rfc3339};

/// The results of DNS lookups, by name.
type Records = BTreeMap<String, Vec<IpAddr>>;

/// The `--json` output of `ingress enable`, `ingress disable` and `ingress status`.
#[derive(Debug, Default, Serialize, JsonSchema)]
pub struct IngressReport {
    /// Whether `ingress enable` has set up the cluster.
    enabled: bool,
    /// Whether this command has changed the settings.
    pub changed: bool,
    /// The object that shows that the cluster has its own ingress controller, which is kept.
    existing_controller: Option<String>,
    /// The object that shows that the cluster has its own cert-manager, which is kept.
    existing_cert_manager: Option<String>,
    /// The Helm charts of hepto-node that have a running pod.
    charts: Vec<ChartVersions>,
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
struct ChartVersions {
    /// `traefik` or `cert-manager`.
    name: &'static str,
    /// The chart version of its oldest running pod.
    version: String,
    /// The tag of that pod's image.
    image_tag: Option<String>,
    /// The chart version that this hepto-node installs by default.
    default_version: &'static str,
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
    dns: Option<String>,
    /// The causes of failed checks and DNS updates.
    problems: Vec<Diagnostic>,
}

#[derive(Debug, Serialize, JsonSchema)]
struct Family {
    /// The result of the checks, such as `reachable`, `unchecked` or `port-closed`.
    state: String,
    /// The public address.
    address: Option<IpAddr>,
    /// The node that made the last check.
    checked_by: Option<String>,
}

#[derive(Debug, Serialize, JsonSchema)]
struct Site {
    #[serde(flatten)]
    host: Name,
    /// The Ingress, as `NAMESPACE/NAME`.
    ingress: String,
    /// `valid`, `expiring`, `untrusted`, `expired`, `invalid`, `missing`, `not-requested` or `unknown`.
    certificate: &'static str,
    /// When the certificate expires (RFC 3339).
    expires: Option<String>,
    /// Why the last attempt to obtain a certificate failed. Null while another is in progress.
    last_error: Option<String>,
    /// When the next attempt is due (RFC 3339). Null while it waits for a reachable ingress node.
    next_attempt: Option<String>,
}

impl IngressReport {
    /// Joins the cluster's state with the DNS records. A name without a record was not looked up.
    pub fn new(overview: &Overview, records: &Records) -> IngressReport {
        let is_approved =
            |it: &IngressNode| it.is_master || overview.approved_agents.contains(&it.name);
        let nodes = overview.nodes.iter();
        let nodes = nodes.map(|it| Node::new(it, is_approved(it))).collect();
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
            |it: &IngressNode| diagnostic!(W_INGRESS_INCOMPLETE::unapproved, node = &it.name);
        problems.extend(unapproved.iter().map(awaits_approval));
        let record_problem = |(host, addresses): (&String, &Vec<IpAddr>)| {
            record_problem(host, addresses, settings, &approved)
        };
        problems.extend(records.iter().filter_map(record_problem));
        problems.extend(overview.hosts.iter().filter_map(|it| it.diagnostic()));
        IngressReport {
            enabled: true,
            changed: false,
            existing_controller: settings.existing_controller.clone(),
            existing_cert_manager: settings.existing_cert_manager.clone(),
            charts: overview.charts.iter().map(ChartVersions::new).collect(),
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
        let mut text = match self.changed {
            true => "ingress is enabled.\n".to_owned(),
            false => "ingress is enabled; the settings are unchanged.\n".to_owned(),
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
        let mut text = match self.changed {
            true => "ingress is disabled. Ingresses, certificates and DNS records remain.\n",
            false => "ingress was not enabled.\n",
        }
        .to_owned();
        if !self.nodes.is_empty() {
            let nodes = join(&self.nodes.iter().map(|it| &it.name).collect::<Vec<_>>());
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
        match self.charts.iter().find(|known| known.name == chart.name()) {
            Some(ChartVersions {
                version,
                image_tag: Some(tag),
                ..
            }) => format!("{title} {tag} (chart {version})"),
            Some(ChartVersions { version, .. }) => format!("{title} (chart {version})"),
            None => title.into(),
        }
    }
}

impl ChartVersions {
    fn new(installed: &InstalledChart) -> ChartVersions {
        ChartVersions {
            name: installed.chart.name(),
            version: installed.version.clone(),
            image_tag: installed.image_tag.clone(),
            default_version: installed.chart.default_version(),
        }
    }
}

impl Name {
    fn new(name: &str, records: &Records, nodes: &[IngressNode]) -> Name {
        let addresses = records.get(name);
        let has_address = |node: &&IngressNode| {
            let own = [node.status.ipv4.address, node.status.ipv6.address];
            (addresses.into_iter().flatten()).any(|it| own.contains(&Some(*it)))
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
        let problems = problems.map(|it| {
            Diagnostic::received(Code::received(&it.code), &it.message, it.fix.as_deref())
        });
        Node {
            name: node.name.clone(),
            approved,
            ready: node.is_ready,
            ipv4: Family::new(&status.ipv4),
            ipv6: Family::new(&status.ipv6),
            dns: Some(status.dns.clone()).filter(|it| !it.is_empty()),
            problems: problems.collect(),
        }
    }

    fn row(&self) -> [String; 4] {
        let state = |family: &Family| match (self.approved, self.ready) {
            (false, _) => "awaiting approval".into(),
            (true, false) => "node not ready".into(),
            (true, true) => family.state.replace('-', " "),
        };
        let is_serving = self.approved && self.ready;
        let dns = self.dns.as_deref().filter(|_| is_serving).unwrap_or("-");
        let (ipv4, ipv6) = (state(&self.ipv4), state(&self.ipv6));
        [self.name.clone(), ipv4, ipv6, dns.into()]
    }
}

impl Family {
    fn new(status: &FamilyStatus) -> Family {
        let state = Some(status.state.as_str()).filter(|it| !it.is_empty());
        Family {
            state: state.unwrap_or(UNCHECKED).into(),
            address: status.address,
            checked_by: status.checked_by.clone(),
        }
    }
}

impl Site {
    fn new(host: Name, certificate: &HostCertificate) -> Site {
        let format = |time| rfc3339(Timestamp::from(time).0);
        let failure = certificate.issuance.failure.as_ref();
        Site {
            host,
            ingress: certificate.ingress.clone(),
            certificate: certificate.state.name(),
            expires: certificate.not_after.map(format),
            last_error: failure.map(|failure| failure.error.clone()),
            next_attempt: failure.and_then(|failure| failure.next_attempt).map(format),
        }
    }

    fn row(&self) -> [String; 4] {
        let mut certificate = self.certificate.replace('-', " ");
        if let Some((date, _)) = self.expires.as_ref().and_then(|it| it.split_once('T')) {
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
    problems.extend(
        overview
            .charts
            .iter()
            .filter_map(InstalledChart::diagnostic),
    );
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
        let is_unknown = family.address.is_none() && family.state == UNCHECKED;
        node.is_ready && (is_unknown || status.usable_addresses().contains(address))
    };
    let is_wrong = |address: &&IpAddr| !nodes.iter().any(|node| may_serve(node, address));
    let wrong: Vec<&IpAddr> = addresses.iter().filter(is_wrong).collect();
    let addresses = join(&wrong);
    (!wrong.is_empty()).then(|| diagnostic!(W_INGRESS_HOST::elsewhere, host, addresses, fix))
}

#[cfg(test)]
mod tests;

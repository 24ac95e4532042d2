//! The ingress section of the status report.

use std::net::IpAddr;

use hepto_ingress_failover::{FamilyReport, NameReport};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// What visitors of the cluster's websites get from this node.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
pub struct IngressStatus {
    /// `ingress.enabled`.
    pub enabled: bool,
    /// The result of the checks over IPv4; `null` until the node has the cluster's ingress settings.
    pub ipv4: Option<ReachabilityStatus>,
    /// The same for IPv6.
    pub ipv6: Option<ReachabilityStatus>,
    /// `active`, `standby` or `unavailable`; `null` if this node does not update the names.
    pub dns: Option<String>,
    /// The cluster's DNS names.
    pub names: Vec<DnsNameStatus>,
    /// On a master, the certificates of all hosts in Ingresses.
    pub certificates: Vec<HostCertificateStatus>,
}

/// Whether a node in another home reaches this node on ports 80 and 443.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct ReachabilityStatus {
    /// `reachable`, `unchecked`, `no-address`, `port-closed`, `another-device-answers`, `cgnat` or
    /// `controller-down`.
    pub state: String,
    /// The public address, if it is known.
    pub address: Option<IpAddr>,
    /// The node whose check `state` is based on.
    pub checked_by: Option<String>,
}

/// A DNS name of the cluster.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct DnsNameStatus {
    /// The name.
    pub name: String,
    /// Its public addresses, according to the machine's resolver.
    pub addresses: Vec<IpAddr>,
    /// Whether one of them is this node's.
    pub points_here: bool,
    /// Whether the record has been missing for minutes, or has had an address that is neither this
    /// node's nor, on a standby, that of a connected ingress node.
    pub points_elsewhere: bool,
}

/// The certificate of a host in an Ingress.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct HostCertificateStatus {
    /// The host name.
    pub host: String,
    /// The Ingress, as `namespace/name`.
    pub ingress: String,
    /// `valid`, `expiring`, `untrusted`, `expired`, `invalid`, `missing`, `not-requested` or `unknown`.
    pub state: String,
    /// The expiry in seconds since the Unix epoch; `null` without a certificate.
    pub not_after: Option<u64>,
}

impl From<FamilyReport> for ReachabilityStatus {
    fn from(report: FamilyReport) -> Self {
        ReachabilityStatus {
            state: report.state.name().to_owned(),
            address: report.address,
            checked_by: report.checked_by,
        }
    }
}

impl From<NameReport> for DnsNameStatus {
    fn from(report: NameReport) -> Self {
        DnsNameStatus {
            name: report.name,
            addresses: report.addresses,
            points_here: report.points_here,
            points_elsewhere: report.points_elsewhere,
        }
    }
}

impl HostCertificateStatus {
    /// Whether a browser accepts the certificate today.
    pub fn is_valid(&self) -> bool {
        matches!(self.state.as_str(), "valid" | "expiring")
    }
}

impl IngressStatus {
    /// Each family's name and result.
    pub fn families(&self) -> impl Iterator<Item = (&'static str, &ReachabilityStatus)> {
        let families = [("IPv4", &self.ipv4), ("IPv6", &self.ipv6)].into_iter();
        families.filter_map(|(name, status)| Some((name, status.as_ref()?)))
    }

    /// The number of hosts with a valid certificate.
    pub fn valid_certificates(&self) -> usize {
        self.certificates.iter().filter(|it| it.is_valid()).count()
    }

    /// The lines that `status` shows.
    pub(super) fn lines(&self) -> Vec<String> {
        let family = |(family, status): (&str, &ReachabilityStatus)| {
            let address = status
                .address
                .map(|it| format!(" {it}"))
                .unwrap_or_default();
            let checker = status
                .checked_by
                .as_ref()
                .map(|it| format!(", checked by {it}"));
            let state = status.state.replace('-', " ");
            format!("{family}{address}: {state}{}", checker.unwrap_or_default())
        };
        let mut lines: Vec<String> = self.families().map(family).collect();
        if self.enabled && lines.is_empty() {
            lines.push("waiting for the cluster's ingress settings".into());
        }
        let role = self
            .dns
            .as_ref()
            .map(|it| format!(" ({it})"))
            .unwrap_or_default();
        lines.extend(self.names.iter().map(|it| match it.addresses.first() {
            _ if it.points_here => format!("{} points here{role}", it.name),
            Some(address) => format!("{} points to {address}{role}", it.name),
            None => format!("{} has no known address{role}", it.name),
        }));
        if !self.certificates.is_empty() {
            let (valid, all) = (self.valid_certificates(), self.certificates.len());
            lines.push(format!("hosts with a valid certificate: {valid} of {all}"));
        }
        lines
    }
}

#[cfg(test)]
impl IngressStatus {
    /// An active ingress node and master whose IPv6 is blocked, with one certificate missing.
    pub fn sample() -> Self {
        let family = |state: &str, address: &str| ReachabilityStatus {
            state: state.into(),
            address: address.parse().ok(),
            checked_by: Some("happy".into()),
        };
        let certificate = |host: &str, state: &str, not_after| HostCertificateStatus {
            host: host.into(),
            ingress: "default/site".into(),
            state: state.into(),
            not_after,
        };
        IngressStatus {
            enabled: true,
            ipv4: Some(family("reachable", "203.0.113.1")),
            ipv6: Some(family("port-closed", "2001:db8::1")),
            dns: Some("active".into()),
            names: vec![DnsNameStatus {
                name: "web.example.org".into(),
                addresses: vec![[203, 0, 113, 1].into()],
                points_here: true,
                points_elsewhere: false,
            }],
            certificates: vec![
                certificate("a.example.org", "valid", Some(1_900_000_000)),
                certificate("b.example.org", "missing", None),
            ],
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_has_a_line_per_family_and_name() {
        let expected = [
            "IPv4 203.0.113.1: reachable, checked by happy",
            "IPv6 2001:db8::1: port closed, checked by happy",
            "web.example.org points here (active)",
            "hosts with a valid certificate: 1 of 2",
        ];
        assert_eq!(IngressStatus::sample().lines(), expected);
    }
}

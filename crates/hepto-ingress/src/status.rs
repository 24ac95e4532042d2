//! The ingress section of the status report.

pub use hepto_ingress_failover::{DnsNameStatus, DnsRole, FamilyState, ReachabilityStatus};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub use crate::model::certificate_expiry::{CertificateState, HostCertificate};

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
    #[schemars(with = "Option<String>")]
    pub dns: Option<DnsRole>,
    /// The cluster's DNS names.
    pub names: Vec<DnsNameStatus>,
    /// On a master, the certificates of all hosts in Ingresses.
    pub certificates: Vec<HostCertificate>,
}

impl IngressStatus {
    /// Each family's name and result.
    pub fn families(&self) -> impl Iterator<Item = (&'static str, &ReachabilityStatus)> {
        let families = [("IPv4", &self.ipv4), ("IPv6", &self.ipv6)].into_iter();
        families.filter_map(|(name, status)| Some((name, status.as_ref()?)))
    }

    /// The number of hosts with a valid certificate.
    pub fn valid_certificates(&self) -> usize {
        self.certificates
            .iter()
            .filter(|host| host.is_valid())
            .count()
    }

    /// The lines that `status` shows.
    pub fn lines(&self) -> Vec<String> {
        let family = |(family, status): (&str, &ReachabilityStatus)| {
            let mut line = family.to_owned();
            line.extend(status.address.map(|address| format!(" {address}")));
            line += &format!(": {}", status.state).replace('-', " ");
            line.extend(
                status
                    .checked_by
                    .iter()
                    .map(|node| format!(", checked by {node}")),
            );
            line
        };
        let mut lines: Vec<String> = self.families().map(family).collect();
        if self.enabled && lines.is_empty() {
            lines.push("waiting for the cluster's ingress settings".into());
        }
        let role = self.dns.map_or(String::new(), |role| format!(" ({role})"));
        lines.extend(self.names.iter().map(|name| match name.addresses.first() {
            _ if name.points_here => format!("{} points here{role}", name.name),
            Some(address) => format!("{} points to {address}{role}", name.name),
            None => format!("{} has no known address{role}", name.name),
        }));
        if !self.certificates.is_empty() {
            let valid = self.valid_certificates();
            let all = self.certificates.len();
            lines.push(format!("hosts with a valid certificate: {valid} of {all}"));
        }
        lines
    }
}

#[cfg(any(test, feature = "testing"))]
impl IngressStatus {
    /// An active ingress node and master whose IPv6 is blocked, with one certificate missing.
    pub fn sample() -> Self {
        use CertificateState::{Missing, Valid};
        let family = |state, address: &str| ReachabilityStatus {
            state,
            address: address.parse().ok(),
            checked_by: "happy".parse().ok(),
        };
        let certificate = |host: &str, state, not_after| HostCertificate {
            host: host.into(),
            ingress: "default/site".into(),
            state,
            not_after,
            issuance: Default::default(),
            source: Default::default(),
        };
        IngressStatus {
            enabled: true,
            ipv4: Some(family(FamilyState::Reachable, "203.0.113.1")),
            ipv6: Some(family(FamilyState::PortClosed, "2001:db8::1")),
            dns: Some(DnsRole::Active),
            names: vec![DnsNameStatus {
                name: "web.example.org".into(),
                addresses: vec![[203, 0, 113, 1].into()],
                points_here: true,
                points_elsewhere: false,
            }],
            certificates: vec![
                certificate(
                    "a.example.org",
                    Valid,
                    Some(hepto_base::Timestamp(1_900_000_000)),
                ),
                certificate("b.example.org", Missing, None),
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

//! The metrics of an ingress node, and of the websites' certificates.

use std::collections::BTreeMap;

use hepto_ingress::status::CertificateState::{NotRequested, Unknown};
use hepto_ingress::status::{DnsRole, HostCertificate, IngressStatus};

use super::{Metric, Sample, from_bool, from_count, gauge, gauge_by};

/// Bounds the number of series.
const MAX_HOSTS: usize = 256;

pub(super) fn collect(status: Option<&IngressStatus>) -> Vec<Metric> {
    let empty = IngressStatus::default();
    let status = status.unwrap_or(&empty);
    let states = status.families().map(|(family, reachability)| {
        (
            vec![family.to_lowercase(), reachability.state.to_string()],
            1.0,
        )
    });
    let names = status.names.iter();
    let names = names.map(|name| (vec![name.name.clone()], from_bool(name.points_elsewhere)));
    // Several Ingresses may have the same host. The certificate that expires last counts.
    let mut hosts: BTreeMap<&str, &HostCertificate> = BTreeMap::new();
    let is_requested = |site: &&HostCertificate| !matches!(site.state, NotRequested | Unknown);
    for certificate in status.certificates.iter().filter(is_requested) {
        let best = hosts.entry(&certificate.host).or_insert(certificate);
        if certificate.not_after > best.not_after {
            *best = certificate;
        }
    }
    let by_host = |value: fn(&HostCertificate) -> Option<f64>| -> Vec<Sample> {
        let hosts = hosts.values().take(MAX_HOSTS);
        hosts
            .filter_map(|site| Some((vec![site.host.clone()], value(site)?)))
            .collect()
    };
    vec![
        gauge_by(
            "hepto_ingress_state",
            &["family", "state"],
            "Always 1; `state` is what a visitor gets from this ingress node, such as `reachable` or `port-closed`.",
            states.collect(),
        ),
        gauge(
            "hepto_ingress_dns_active",
            "1 if this node keeps the cluster's DNS names pointing to itself; absent without DNS updates.",
            status.dns.map(|role| from_bool(role == DnsRole::Active)),
        ),
        gauge_by(
            "hepto_ingress_dns_points_elsewhere",
            &["name"],
            "1 if the name has had no address for minutes, or one that is not the active ingress node's.",
            names.collect(),
        ),
        gauge_by(
            "hepto_ingress_certificate_valid",
            &["host"],
            "1 if the host of an Ingress has a valid certificate; only on masters.",
            by_host(|site| Some(from_bool(site.is_valid()))),
        ),
        gauge_by(
            "hepto_ingress_certificate_expiry_timestamp_seconds",
            &["host"],
            "When the host's certificate expires; only on masters.",
            by_host(|site| site.not_after.map(|time| from_count(time.0))),
        ),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_host_has_one_series() {
        let mut status = IngressStatus::sample();
        status.certificates.push(HostCertificate {
            host: "a.example.org".into(),
            ..status.certificates[1].clone()
        });
        let mut text = String::new();
        for (family, samples) in collect(Some(&status)) {
            family.write(&mut text, samples);
        }
        let samples: Vec<&str> = text.lines().filter(|line| !line.starts_with('#')).collect();
        let expected = [
            r#"hepto_ingress_state{family="ipv4",state="reachable"} 1"#,
            r#"hepto_ingress_state{family="ipv6",state="port-closed"} 1"#,
            "hepto_ingress_dns_active 1",
            r#"hepto_ingress_dns_points_elsewhere{name="web.example.org"} 0"#,
            r#"hepto_ingress_certificate_valid{host="a.example.org"} 1"#,
            r#"hepto_ingress_certificate_valid{host="b.example.org"} 0"#,
            r#"hepto_ingress_certificate_expiry_timestamp_seconds{host="a.example.org"} 1900000000"#,
        ];
        assert_eq!(samples, expected);
    }
}

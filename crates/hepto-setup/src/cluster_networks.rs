//! The cluster's internal IPv4 networks, which must not overlap a home's network.

use std::net::Ipv4Addr;

use hepto_base::name::ClusterName;
use hepto_config::default_ipv4_networks;
use hepto_membership::join_token::InheritedSettings;
use hepto_mesh::address::Prefixes;
use ipnet::Ipv4Net;
use toml::Value;

/// The first octets of replacements for the three networks. A home overlaps at most one of them.
const SPARE: [[u8; 2]; 2] = [[10, 52], [172, 28]];

fn overlaps(one: Ipv4Net, other: Ipv4Net) -> bool {
    one.contains(&other) || other.contains(&one)
}

/// The networks of pods, services and the overlay under these settings.
fn cluster_networks(settings: &InheritedSettings) -> [Ipv4Net; 3] {
    let text = |path| settings.get(path).and_then(Value::as_str);
    let listed = |path| settings.texts(path).find_map(|net| net.parse().ok());
    let [pods, services, overlay] = default_ipv4_networks(text("mesh.addressing"));
    [
        listed("cluster.pod_cidrs").unwrap_or(pods),
        listed("cluster.service_cidrs").unwrap_or(services),
        (text("mesh.ipv4").and_then(|net| net.parse().ok())).unwrap_or(overlay),
    ]
}

/// Moves those networks of a new cluster that overlap the creator's `home` network.
pub fn avoid(settings: &mut InheritedSettings, cluster: &ClusterName, home: Ipv4Net) {
    let networks = cluster_networks(settings);
    let Ok(prefixes) = Prefixes::new(cluster, None, networks[2]) else {
        return;
    };
    let replacement = |index: u8| {
        let spare = SPARE.map(|[first, second]| Ipv4Addr::new(first, second + index, 0, 0));
        let mut spare = spare
            .into_iter()
            .map(|address| Ipv4Net::new_assert(address, 16));
        let free = spare.find(|network| !overlaps(*network, home))?;
        overlaps(networks[usize::from(index)], home).then(|| free.to_string())
    };
    if let Some(pods) = replacement(0) {
        let both = vec![pods, prefixes.pods_v6().to_string()];
        settings.set("cluster.pod_cidrs", both);
    }
    if let Some(services) = replacement(1) {
        let both = vec![services, prefixes.services_v6().to_string()];
        settings.set("cluster.service_cidrs", both);
    }
    if let Some(overlay) = replacement(2) {
        settings.set("mesh.ipv4", overlay);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_networks_that_overlap_the_home_are_moved() {
        for (home, expected) in [
            ("192.168.1.7/24", ["10.42", "10.43", "10.44"]),
            ("10.42.0.7/24", ["10.52", "10.43", "10.44"]),
            ("10.44.3.7/24", ["10.42", "10.43", "10.54"]),
            ("10.0.0.7/8", ["172.28", "172.29", "172.30"]),
        ] {
            let mut settings = InheritedSettings::default();
            let cluster = "acides".parse().expect("a name");
            avoid(&mut settings, &cluster, home.parse().expect("a network"));
            assert_eq!(
                cluster_networks(&settings).map(|net| net.to_string()),
                expected.map(|prefix| format!("{prefix}.0.0/16")),
                "{home}"
            );
        }
    }
}

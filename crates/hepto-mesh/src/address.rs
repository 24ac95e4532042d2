//! Overlay addresses. They are derived from names, so a node keeps its address when it moves.
//!
//! A receiver always computes a node's address itself and never trusts a claimed one.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use blake2::{Blake2s256, Digest};
use hepto_diagnostic::{Diagnostic, diagnostic, impl_error};
use ipnet::{IpNet, Ipv4Net, Ipv6Net};

use hepto_base::name::{ClusterName, NodeName};

/// An invalid cluster prefix.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PrefixError {
    /// Not a /48 of fc00::/7 (RFC 4193).
    Ula(Ipv6Net),
    /// Too small to hold nodes, or not unicast.
    Ipv4(Ipv4Net),
    /// wesher supports only byte-aligned prefixes.
    Wesher(Ipv4Net),
}

impl PrefixError {
    /// Returns the code, message and fix.
    pub fn diagnostic(&self) -> Diagnostic {
        match self {
            PrefixError::Ula(prefix) => diagnostic!(E_MESH_ULA, prefix),
            PrefixError::Ipv4(prefix) => diagnostic!(E_MESH_IPV4, prefix),
            PrefixError::Wesher(prefix) => diagnostic!(E_MESH_WESHER::unaligned_prefix, prefix),
        }
    }
}

impl_error!(PrefixError);

/// Scheme that derives a node's IPv4 overlay address from its name. All nodes of a cluster must use
/// the same one.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Addressing {
    /// The native scheme: the address depends on the cluster name and on `attempt`, a counter that
    /// resolves collisions.
    #[default]
    Hepto,
    /// wesher's scheme, which uses only the node name. A cluster migrated from wesher keeps its
    /// addresses.
    Wesher,
}

impl Addressing {
    /// Returns the value of `mesh.addressing` for this scheme.
    pub fn name(self) -> &'static str {
        match self {
            Addressing::Hepto => "hepto",
            Addressing::Wesher => "wesher",
        }
    }
}

/// The address plan of a cluster: one ULA /48 for all IPv6, and the IPv4 prefix of the overlay.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Prefixes {
    cluster: ClusterName,
    ula: Ipv6Net,
    ipv4: Ipv4Net,
    addressing: Addressing,
    inner: Vec<IpNet>,
}

impl Prefixes {
    /// Creates the address plan of `cluster`. The ULA /48 is derived from its name unless `ula` is
    /// given. `ipv4` is the prefix for node addresses.
    pub fn new(
        cluster: &ClusterName,
        ula: Option<Ipv6Net>,
        ipv4: Ipv4Net,
    ) -> Result<Self, PrefixError> {
        let ula = ula.unwrap_or_else(|| derive_ula(cluster)).trunc();
        if ula.prefix_len() != 48 || ula.addr().octets()[0] & 0xfe != 0xfc {
            return Err(PrefixError::Ula(ula));
        }
        let ipv4 = ipv4.trunc();
        let first = ipv4.addr();
        if !(8..=24).contains(&ipv4.prefix_len())
            || first.is_loopback()
            || first.is_multicast()
            || first.octets()[0] == 0
        {
            return Err(PrefixError::Ipv4(ipv4));
        }
        Ok(Self {
            cluster: cluster.clone(),
            ula,
            ipv4,
            addressing: Addressing::default(),
            inner: Vec::new(),
        })
    }

    /// Sets the IPv4 addressing scheme.
    ///
    /// # Errors
    /// Fails if the scheme does not support the IPv4 prefix.
    pub fn with_addressing(mut self, addressing: Addressing) -> Result<Self, PrefixError> {
        if addressing == Addressing::Wesher && !self.ipv4.prefix_len().is_multiple_of(8) {
            return Err(PrefixError::Wesher(self.ipv4));
        }
        self.addressing = addressing;
        Ok(self)
    }

    /// Adds prefixes that exist only inside the overlay (pods, services), so that they are never
    /// used as endpoints.
    pub fn with_inner(mut self, prefixes: impl IntoIterator<Item = IpNet>) -> Self {
        self.inner.extend(prefixes);
        self
    }

    /// Returns the name of the cluster.
    pub fn cluster(&self) -> &ClusterName {
        &self.cluster
    }

    /// Returns the IPv4 addressing scheme.
    pub fn addressing(&self) -> Addressing {
        self.addressing
    }

    /// Returns the ULA /48 that contains the overlay, pod and service prefixes.
    pub fn ula(&self) -> Ipv6Net {
        self.ula
    }

    /// The overlay's IPv6 /64 (subnet 0000).
    pub fn overlay_net_v6(&self) -> Ipv6Net {
        self.subnet(0x0000, 64)
    }

    /// The overlay's IPv4 prefix.
    pub fn overlay_net_v4(&self) -> Ipv4Net {
        self.ipv4
    }

    /// Default IPv6 prefix of pods: the /56 at subnet 0100.
    pub fn pods_v6(&self) -> Ipv6Net {
        self.subnet(0x0100, 56)
    }

    /// Default IPv6 prefix of services: the /112 at subnet 0200.
    pub fn services_v6(&self) -> Ipv6Net {
        self.subnet(0x0200, 112)
    }

    /// The IPv6 overlay address of `name` at its `attempt`: the /64 and the first 8 bytes of its
    /// hash.
    pub fn overlay_v6(&self, name: &NodeName, attempt: u8) -> Ipv6Addr {
        let host = u128::from(self.host_hash(name, attempt));
        Ipv6Addr::from(u128::from(self.overlay_net_v6().addr()) | host)
    }

    /// The IPv4 overlay address of `name` at its `attempt`: the same hash modulo the number of
    /// hosts, excluding the network and broadcast addresses. wesher's scheme uses the low bits of
    /// the name's hash and ignores `attempt`.
    pub fn overlay_v4(&self, name: &NodeName, attempt: u8) -> Ipv4Addr {
        let host_bits = 32 - self.ipv4.prefix_len();
        let host = match self.addressing {
            Addressing::Hepto => 1 + self.host_hash(name, attempt) % ((1 << host_bits) - 2),
            // wesher copies the last bytes in network order, which are the low bits.
            Addressing::Wesher => fnv1a(name.as_str().as_bytes()) as u64 % (1 << host_bits),
        };
        let host = u32::try_from(host).expect("a prefix of /8 or longer has at most 2^24 hosts");
        Ipv4Addr::from(u32::from(self.ipv4.addr()) | host)
    }

    /// Whether `address` belongs to the overlay, its pods or its services. Such an address is never
    /// a node's endpoint.
    pub fn is_inner(&self, address: IpAddr) -> bool {
        IpNet::V6(self.ula).contains(&address)
            || IpNet::V4(self.ipv4).contains(&address)
            || self.inner.iter().any(|net| net.contains(&address))
    }

    fn subnet(&self, number: u16, length: u8) -> Ipv6Net {
        let address = u128::from(self.ula.addr()) | u128::from(number) << 64;
        Ipv6Net::new(address.into(), length).expect("the length is below 128")
    }

    fn host_hash(&self, name: &NodeName, attempt: u8) -> u64 {
        let hash = Blake2s256::new()
            .chain_update(b"hepto v1 host\0")
            .chain_update(self.cluster.as_str())
            .chain_update([0])
            .chain_update(name.as_str())
            .chain_update([0, attempt])
            .finalize();
        u64::from_be_bytes(*hash.first_chunk().expect("hash has 32 bytes"))
    }
}

/// 128-bit FNV-1a (Fowler, Noll, Vo), with the offset basis and prime of draft-eastlake-fnv.
fn fnv1a(bytes: &[u8]) -> u128 {
    const OFFSET: u128 = 0x6c62_272e_07bb_0142_62b8_2175_6295_c58d;
    const PRIME: u128 = (1 << 88) + 0x13b;
    bytes.iter().fold(OFFSET, |hash, byte| {
        (hash ^ u128::from(*byte)).wrapping_mul(PRIME)
    })
}

/// Derives the ULA prefix: fd, then the first 40 bits of BLAKE2s-256(`hepto v1 ula`, 0, cluster).
/// This is the pseudo-random global ID that RFC 4193 requires.
fn derive_ula(cluster: &ClusterName) -> Ipv6Net {
    let hash = Blake2s256::new()
        .chain_update(b"hepto v1 ula\0")
        .chain_update(cluster.as_str())
        .finalize();
    let mut octets = [0; 16];
    octets[0] = 0xfd;
    octets[1..6].copy_from_slice(&hash[..5]);
    Ipv6Net::new(octets.into(), 48).expect("48 is below 128")
}

#[cfg(test)]
mod tests {
    use hepto_diagnostic::Code;

    use super::*;

    fn plan(cluster: &str) -> Prefixes {
        let cluster = cluster.parse().expect("valid name");
        Prefixes::new(
            &cluster,
            None,
            "10.44.0.0/16".parse().expect("valid prefix"),
        )
        .expect("valid address plan")
    }

    fn node(name: &str) -> NodeName {
        name.parse().expect("valid name")
    }

    /// Computed with Python's hashlib.
    #[test]
    fn addresses_are_golden() {
        let plan = plan("acides");
        insta::assert_snapshot!(
            format!(
                "{} overlay {} pods {} services {}\n{} {}\n{} {}",
                plan.ula(),
                plan.overlay_net_v6(),
                plan.pods_v6(),
                plan.services_v6(),
                plan.overlay_v6(&node("grumpy"), 0),
                plan.overlay_v4(&node("grumpy"), 0),
                plan.overlay_v6(&node("grumpy"), 1),
                plan.overlay_v4(&node("grumpy"), 1)
            ),
            @"
        fdbe:f14d:c41::/48 overlay fdbe:f14d:c41::/64 pods fdbe:f14d:c41:100::/56 services fdbe:f14d:c41:200::/112
        fdbe:f14d:c41:0:3ec9:1f4c:7de2:394b 10.44.168.142
        fdbe:f14d:c41:0:be50:6a36:7db0:c2dd 10.44.89.168
        "
        );
    }

    #[test]
    fn cluster_name_and_attempt_each_change_the_address() {
        let name = node("mars");
        assert_ne!(
            plan("a").overlay_v6(&name, 0),
            plan("b").overlay_v6(&name, 0)
        );
        assert_ne!(
            plan("a").overlay_v4(&name, 0),
            plan("a").overlay_v4(&name, 1)
        );
    }

    #[test]
    fn invalid_prefixes_are_rejected() {
        let cluster = "c".parse().expect("valid name");
        let refuse = |ula: Option<&str>, ipv4: &str| {
            let ula = ula.map(|text| text.parse().expect("valid prefix"));
            Prefixes::new(&cluster, ula, ipv4.parse().expect("valid prefix"))
                .expect_err("refused")
                .code()
        };
        assert_eq!(refuse(Some("fd00::/64"), "10.0.0.0/16"), Code::E_MESH_ULA);
        assert_eq!(
            refuse(Some("2001:db8::/48"), "10.0.0.0/16"),
            Code::E_MESH_ULA
        );
        assert_eq!(refuse(None, "10.0.0.0/28"), Code::E_MESH_IPV4);
        assert_eq!(refuse(None, "127.0.0.0/16"), Code::E_MESH_IPV4);
        assert_eq!(refuse(None, "224.0.0.0/16"), Code::E_MESH_IPV4);
    }

    /// The published vectors of the empty string, "a" and "foobar" (draft-eastlake-fnv, appendix).
    #[test]
    fn fnv1a_matches_test_vectors() {
        for (text, hash) in [
            ("", 0x6c62272e07bb014262b821756295c58d),
            ("a", 0xd228cb696f1a8caf78912b704e4a8964),
            ("foobar", 0x343e1662793c64bf6f0d3597ba446f18),
        ] {
            assert_eq!(fnv1a(text.as_bytes()), hash, "{text:?}");
        }
    }

    fn wesher(ipv4: &str) -> Prefixes {
        let cluster = "acides".parse().expect("valid name");
        Prefixes::new(&cluster, None, ipv4.parse().expect("valid prefix"))
            .and_then(|plan| plan.with_addressing(Addressing::Wesher))
            .expect("valid address plan")
    }

    /// The expected values are wesher's own output for the name `test`.
    #[test]
    fn wesher_addresses_match_upstream() {
        for (ipv4, address) in [
            ("10.0.0.0/8", "10.221.153.165"),
            ("10.0.0.0/24", "10.0.0.165"),
            ("172.31.0.0/16", "172.31.153.165"),
        ] {
            for attempt in [0, 1] {
                let actual = wesher(ipv4).overlay_v4(&node("test"), attempt);
                assert_eq!(actual.to_string(), address, "{ipv4}, attempt {attempt}");
            }
        }
        let ours = plan("acides").overlay_v6(&node("test"), 1);
        assert_eq!(wesher("10.0.0.0/8").overlay_v6(&node("test"), 1), ours);
    }

    #[test]
    fn wesher_requires_byte_aligned_prefix() {
        let refused = plan("acides")
            .with_addressing(Addressing::Wesher)
            .and_then(|_| {
                Prefixes::new(
                    &"c".parse().expect("valid name"),
                    None,
                    "10.0.0.0/12".parse().expect("valid prefix"),
                )
            })
            .and_then(|plan| plan.with_addressing(Addressing::Wesher));
        assert_eq!(refused.expect_err("refused").code(), Code::E_MESH_WESHER);
    }

    proptest::proptest! {
        /// wesher copies the last bytes of the hash over the last bytes of the prefix. This version
        /// computes the hash by long multiplication.
        #[test]
        fn wesher_addresses_match_reference_implementation(name in "[a-z][a-z0-9]{0,30}", bytes in 1usize..=3) {
            let mut hash: [u8; 16] = [
                0x6c, 0x62, 0x27, 0x2e, 0x07, 0xbb, 0x01, 0x42, 0x62, 0xb8, 0x21, 0x75, 0x62, 0x95, 0xc5, 0x8d,
            ];
            for byte in name.bytes() {
                hash[15] ^= byte;
                let mut product = [0u32; 16];
                for (index, digit) in hash.iter().rev().enumerate() {
                    // The prime's base-256 digits: 0x3b at index 0, and 1 at indexes 1 and 11.
                    for (shift, factor) in [(0, 0x3b), (1, 1), (11, 1)] {
                        if let Some(sum) = product.get_mut(index + shift) {
                            *sum += u32::from(*digit) * factor;
                        }
                    }
                }
                let mut carry = 0;
                for (index, sum) in product.iter().enumerate() {
                    carry += sum;
                    hash[15 - index] = carry as u8;
                    carry >>= 8;
                }
            }
            let mut expected = [10, 0, 0, 0];
            for index in 1..=bytes {
                expected[4 - index] = hash[16 - index];
            }
            let actual = wesher(&format!("10.0.0.0/{}", 32 - 8 * bytes)).overlay_v4(&node(&name), 0);
            proptest::prop_assert_eq!(actual.octets(), expected);
        }
    }

    #[test]
    fn is_inner_covers_overlay_and_pods() {
        let plan = plan("acides").with_inner(["10.42.0.0/16".parse().expect("valid prefix")]);
        assert!(plan.is_inner(plan.overlay_v4(&node("x"), 0).into()));
        assert!(plan.is_inner(plan.pods_v6().addr().into()));
        assert!(plan.is_inner("10.42.3.4".parse().expect("valid address")));
        assert!(!plan.is_inner("192.168.1.1".parse().expect("valid address")));
    }

    proptest::proptest! {
        #[test]
        fn ipv4_address_is_a_valid_host_in_the_prefix(name in "[a-z]{1,20}", attempt: u8, length in 8u8..=24) {
            let cluster = "c".parse().expect("valid name");
            let net = Ipv4Net::new([10, 0, 0, 0].into(), length).expect("valid prefix");
            let plan = Prefixes::new(&cluster, None, net).expect("valid address plan");
            let address = plan.overlay_v4(&node(&format!("n{name}")), attempt);
            proptest::prop_assert!(net.contains(&address));
            proptest::prop_assert_ne!(address, net.network());
            proptest::prop_assert_ne!(address, net.broadcast());
        }
    }
}

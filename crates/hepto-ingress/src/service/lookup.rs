//! Resolves the ingress names with the host's resolver.

use std::collections::BTreeSet;
use std::net::IpAddr;

use hepto_ddns::{Client, Record, Settings};
use hepto_ingress_failover::Lookup;
use hepto_portmap::is_public;

pub fn lookup(name: &str, provider: Option<&Settings>) -> Lookup {
    let has_resolver = || provider.is_some_and(|provider| Client::resolve(provider).is_ok());
    match hepto_ddns::lookup(name) {
        Some(addresses) => to_lookup(addresses),
        None if has_resolver() => Lookup::Found(Record::default()),
        None => Lookup::Failed,
    }
}

fn to_lookup(addresses: BTreeSet<IpAddr>) -> Lookup {
    if !addresses.iter().copied().all(is_public) {
        return Lookup::Hidden;
    }
    Lookup::Found(addresses.into_iter().collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn record_is_sorted_and_private_addresses_are_never_checked() {
        let lookup =
            |text: &str| to_lookup(text.split(' ').map(|ip| ip.parse().unwrap()).collect());
        let record = Record {
            ipv4: vec![[192, 0, 2, 1].into(), [192, 0, 2, 2].into()],
            ipv6: vec!["2001:db8::1".parse().unwrap()],
        };
        let found = lookup("192.0.2.2 2001:db8::1 192.0.2.1 192.0.2.2");
        assert_eq!(found, Lookup::Found(record));
        assert_eq!(lookup("192.168.1.2 2001:db8::1"), Lookup::Hidden);
    }
}

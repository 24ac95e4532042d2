//! Revising a detected uplink that preflight has shown not to work.

use hepto_config::Mode;
use hepto_diagnostic::Code;

use crate::options::Address;
use crate::uplink::{Machine, NatReason, Uplink};

/// The state of the search for a working uplink. Each fallback is tried at most once.
#[derive(Debug, Clone, Default)]
pub struct Fallbacks {
    /// The uplink from before NAT mode was tried; restored if that is no better.
    before_nat: Option<Uplink>,
    has_tried_nat: bool,
}

/// One preflight result: the name of the check, and its code unless it passed.
pub type CheckOutcome = (&'static str, Option<Code>);

impl Fallbacks {
    /// The uplink to try next, or `None` to keep this one.
    pub fn next(
        &mut self,
        uplink: &Uplink,
        results: &[CheckOutcome],
        is_wireless: bool,
        machine: &Machine<'_>,
    ) -> Option<Uplink> {
        let has = |code: Code| results.iter().any(|(_, found)| *found == Some(code));
        let passed = |check: &str| results.contains(&(check, None));
        let is_offline = has(Code::E_PREFLIGHT_GATEWAY)
            || has(Code::W_PREFLIGHT_INTERNET)
                && !passed("uplink.internet-v4")
                && !passed("uplink.internet-v6");
        let has_no_link = !passed("uplink.make");
        if let Some(before) = self.before_nat.take() {
            return (is_offline || has_no_link).then_some(before);
        }
        let mut next = uplink.clone();
        // An access point drops frames from a second MAC address, which a macvlan has.
        let may_be_macvlan = uplink.mode == Mode::Ipvlan && uplink.is_mode_detected && !is_wireless;
        if has(Code::E_NET_IPVLAN) && may_be_macvlan {
            next.mode = Mode::Macvlan;
            return Some(next);
        }
        let uses_slaac = uplink
            .ipv6
            .as_ref()
            .is_some_and(|family| family.address == Address::Auto);
        let lacks_slaac = uses_slaac && uplink.is_ipv6_detected && has(Code::W_PREFLIGHT_SLAAC);
        if lacks_slaac {
            // The router assigns addresses by DHCPv6 only, which the node does not speak.
            next.ipv6 = machine.static_ipv6(&uplink.interface);
            if next.families().count() > 0 {
                return Some(next);
            }
        }
        let has_failed =
            lacks_slaac || is_offline || has(Code::E_NET_IPVLAN) || has(Code::E_NET_MACVLAN);
        if !has_failed || !uplink.is_detected || uplink.mode == Mode::Nat || self.has_tried_nat {
            return None;
        }
        self.before_nat = Some(uplink.clone());
        self.has_tried_nat = true;
        let reason = NatReason::SecondAddressFailed;
        Some(Uplink::nat(&uplink.interface, Some(reason)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Options;
    use crate::plan::tests::{TestMachine, addresses, home, options};

    const LINK: CheckOutcome = ("uplink.make", None);
    const ONLINE: CheckOutcome = ("uplink.internet-v4", None);
    const NO_IPVLAN: CheckOutcome = ("uplink.make", Some(Code::E_NET_IPVLAN));
    const NO_GATEWAY: CheckOutcome = ("uplink.gateway", Some(Code::E_PREFLIGHT_GATEWAY));
    const NO_IPV6: CheckOutcome = ("uplink.internet-v6", Some(Code::W_PREFLIGHT_INTERNET));

    /// The uplinks that follow the first one, given the results of each attempt.
    fn attempts(options: &Options, is_wireless: bool, rounds: &[&[CheckOutcome]]) -> Vec<Uplink> {
        let host = TestMachine::new(&home());
        let mut uplink = Uplink::resolve(options, None, &host.machine()).expect("an uplink");
        let mut fallbacks = Fallbacks::default();
        let mut attempt = |results: &&[CheckOutcome]| {
            uplink = fallbacks.next(&uplink, results, is_wireless, &host.machine())?;
            Some(uplink.clone())
        };
        rounds.iter().map_while(&mut attempt).collect()
    }

    fn modes(options: &Options, is_wireless: bool, rounds: &[&[CheckOutcome]]) -> Vec<Mode> {
        let attempts = attempts(options, is_wireless, rounds);
        attempts.iter().map(|uplink| uplink.mode).collect()
    }

    #[test]
    fn without_ipvlan_a_cable_gets_macvlan_and_wifi_gets_nat() {
        let rounds: [&[_]; 2] = [&[NO_IPVLAN], &[LINK, ONLINE]];
        assert_eq!(modes(&options(&[]), false, &rounds), [Mode::Macvlan]);
        assert_eq!(modes(&options(&[]), true, &rounds), [Mode::Nat]);
    }

    #[test]
    fn nat_is_kept_only_if_it_works_where_a_second_address_does_not() {
        let offline: &[_] = &[LINK, NO_GATEWAY];
        let online: &[_] = &[LINK, ONLINE, NO_IPV6];
        assert_eq!(modes(&options(&[]), false, &[online]), []);
        assert_eq!(modes(&options(&[]), false, &[offline, online]), [Mode::Nat]);
        assert_eq!(
            modes(&options(&[]), false, &[offline; 4]),
            [Mode::Nat, Mode::Ipvlan]
        );
        let explicit = options(&["192.168.1.99"]);
        assert_eq!(modes(&explicit, false, &[offline]), []);
    }

    #[test]
    fn static_address_replaces_slaac_that_yields_none() {
        let no_slaac = ("uplink.slaac", Some(Code::W_PREFLIGHT_SLAAC));
        let rounds: [&[_]; 2] = [&[LINK, ONLINE, no_slaac], &[LINK, ONLINE]];
        let [uplink] = &attempts(&options(&["192.168.1.99"]), false, &rounds)[..] else {
            panic!("exactly one fallback")
        };
        assert_eq!(
            addresses(uplink)[0],
            "2001:db8:1:0:bc1f:6d78:981e:b516/64 via fe80::1"
        );
    }
}

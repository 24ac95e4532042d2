//! The addresses at which a joining machine contacts the cluster, and which of them become its
//! anchors.

use std::net::{SocketAddr, ToSocketAddrs};

use hepto_config::{DEFAULT_PORT, anchor_text, literal_anchor};
use hepto_diagnostic::{Diagnostic, Text, diagnostic, text};
use hepto_http::host_name::absolute;
use hepto_membership::join_token::{InheritedSettings, JoinToken};
use hepto_mesh::invitation::ContactOutcome;
use hepto_portmap::is_public;

const ANCHORS: &str = "cluster.anchors";

/// The addresses to try.
#[derive(Debug, Default)]
pub struct Contacts {
    /// Those of the new node's anchors.
    anchors: Vec<SocketAddr>,
    /// Those first, then the token's other addresses.
    pub all: Vec<SocketAddr>,
    /// Anchor names that did not resolve.
    unresolved: Vec<String>,
}

impl Contacts {
    /// Resolves the anchors of the new config and of the token with the machine's resolver.
    pub fn resolve(token: &JoinToken, settings: &InheritedSettings) -> Contacts {
        let mut contacts = Contacts::default();
        settings
            .texts(ANCHORS)
            .for_each(|anchor| contacts.add_anchor(anchor));
        contacts.anchors = contacts.all.clone();
        let others = token.settings.texts(ANCHORS);
        let others = others.filter(|anchor| settings.texts(ANCHORS).all(|known| known != *anchor));
        others.for_each(|anchor| contacts.add_anchor(anchor));
        token
            .members
            .iter()
            .for_each(|member| contacts.add(*member));
        contacts
    }

    fn add_anchor(&mut self, anchor: &str) {
        if let Some(address) = literal_anchor(anchor) {
            return self.add(address);
        }
        let (host, port) = anchor.split_once(':').unwrap_or((anchor, ""));
        match (&*absolute(host), port.parse().unwrap_or(DEFAULT_PORT)).to_socket_addrs() {
            Ok(addresses) => addresses.for_each(|address| self.add(address)),
            Err(_) => self.unresolved.push(host.to_owned()),
        }
    }

    fn add(&mut self, address: SocketAddr) {
        if !self.all.contains(&address) {
            self.all.push(address);
        }
    }

    /// Adds the `responders` to the anchors if no anchor is among them. The node would otherwise
    /// start with addresses that it cannot reach.
    pub fn keep_responders(&self, responders: &[SocketAddr], settings: &mut InheritedSettings) {
        if !responders
            .iter()
            .any(|responder| self.anchors.contains(responder))
        {
            add_anchors(settings, responders.iter());
        }
    }

    /// Explains why no member completed the exchange, with a line for each address.
    pub fn unreachable(&self, outcomes: &[(SocketAddr, ContactOutcome)]) -> Diagnostic {
        let mut addresses = String::new();
        for (address, outcome) in outcomes {
            addresses += &format!("\n    {address}: {}", describe(*address, *outcome));
        }
        for name in &self.unresolved {
            addresses += &format!("\n    {name}: {}", text!(join_contact_unresolved));
        }
        let any = |wanted| outcomes.iter().any(|(_, outcome)| *outcome == wanted);
        // A private address that nobody answers is most likely in another home.
        let mut relevant = outcomes.iter().filter(|(address, outcome)| {
            is_public(address.ip()) || *outcome == ContactOutcome::NoRoute
        });
        let has_no_route = relevant.clone().next().is_some()
            && relevant.all(|(_, outcome)| *outcome == ContactOutcome::NoRoute);
        if any(ContactOutcome::Responded) {
            diagnostic!(E_JOIN_SILENCE::no_keys, addresses)
        } else if has_no_route && self.unresolved.is_empty() {
            diagnostic!(E_JOIN_NETWORK, addresses)
        } else if outcomes.iter().any(|(address, _)| is_public(address.ip())) {
            diagnostic!(E_JOIN_SILENCE::public, addresses)
        } else if self.unresolved.is_empty() {
            diagnostic!(E_JOIN_SILENCE::private, addresses)
        } else {
            diagnostic!(E_JOIN_SILENCE::unresolved, addresses)
        }
    }
}

fn describe(address: SocketAddr, outcome: ContactOutcome) -> Text {
    match outcome {
        ContactOutcome::NoRoute if address.is_ipv4() => text!(join_contact_no_ipv4_route),
        ContactOutcome::NoRoute => text!(join_contact_no_ipv6_route),
        ContactOutcome::Responded => text!(join_contact_no_keys),
        ContactOutcome::PortClosed => text!(join_contact_port_closed),
        _ if !is_public(address.ip()) => text!(join_contact_private),
        ContactOutcome::Rejected => text!(join_contact_rejected),
        ContactOutcome::NoResponse => text!(join_contact_no_response),
    }
}

/// The token's settings. Public member addresses are added to the anchors for each IP family that
/// has none, and private ones if the whole cluster is in one network.
pub fn settings_with_anchors(token: &JoinToken) -> InheritedSettings {
    let mut settings = token.settings.clone();
    // A name may have addresses of both families.
    let is_covered = |member: &SocketAddr| {
        let mut anchors = token.settings.texts(ANCHORS).map(literal_anchor);
        anchors.any(|anchor| anchor.is_none_or(|address| address.is_ipv4() == member.is_ipv4()))
    };
    let members = token.members.iter();
    let missing = members.filter(|member| is_public(member.ip()) && !is_covered(member));
    add_anchors(&mut settings, missing);
    if settings.texts(ANCHORS).next().is_none() {
        add_anchors(&mut settings, token.members.iter());
    }
    settings
}

fn add_anchors<'a>(settings: &mut InheritedSettings, more: impl Iterator<Item = &'a SocketAddr>) {
    let mut anchors: Vec<String> = settings.texts(ANCHORS).map(str::to_owned).collect();
    anchors.extend(more.map(|address| anchor_text(*address)));
    if !anchors.is_empty() {
        settings.set(ANCHORS, anchors);
    }
}

/// Whether the token has public addresses, and all of them are IPv6.
pub fn is_ipv6_only(token: &JoinToken) -> bool {
    let anchors = token.settings.texts(ANCHORS).map(literal_anchor);
    let addresses: Option<Vec<SocketAddr>> = anchors.collect();
    addresses.is_some_and(|anchors| {
        let all = anchors.iter().chain(&token.members);
        let mut public = all.filter(|address| is_public(address.ip())).peekable();
        public.peek().is_some() && public.all(SocketAddr::is_ipv6)
    })
}

#[cfg(test)]
pub(super) mod tests {
    use hepto_diagnostic::Code;

    use super::*;

    fn address(text: &str) -> SocketAddr {
        text.parse().expect("an address")
    }

    pub fn token(anchors: &str) -> JoinToken {
        let config = format!("[cluster]\nmaster = \"grumpy\"\nanchors = {anchors}\n");
        let members = [
            "203.0.113.5:51820",
            "203.0.113.6:51821",
            "[2001:db8:2::10]:51820",
        ];
        JoinToken {
            cluster: "acides".parse().expect("a name"),
            node: "mars".parse().expect("a name"),
            secret: [1; 16].into(),
            signer: vec![2; 20],
            members: members.map(address).to_vec(),
            settings: InheritedSettings::of(&config.parse().expect("TOML")),
        }
    }

    fn anchors(settings: &InheritedSettings) -> String {
        settings.texts(ANCHORS).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn family_without_an_anchor_gets_the_public_members() {
        let of = |token: &JoinToken| anchors(&settings_with_anchors(token));
        let ipv6 = token("[\"2001:db8:1::10\"]");
        assert_eq!(of(&ipv6), "2001:db8:1::10 203.0.113.5 203.0.113.6:51821");
        assert_eq!(of(&token("[\"grumpy.example.org\"]")), "grumpy.example.org");
        assert!(!is_ipv6_only(&ipv6));
        let at_home = JoinToken {
            members: vec![address("192.168.1.225:51820")],
            ..ipv6
        };
        assert_eq!(of(&at_home), "2001:db8:1::10");
        assert!(is_ipv6_only(&at_home));
        let one_network = JoinToken {
            settings: InheritedSettings::default(),
            ..at_home
        };
        assert_eq!(of(&one_network), "192.168.1.225");
    }

    #[test]
    fn responders_become_anchors_only_if_no_anchor_responded() {
        let token = token("[\"[2001:db8:1::11]\", \"192.0.2.1:7\"]");
        let contacts = Contacts::resolve(&token, &token.settings);
        assert_eq!(
            contacts.all[..2],
            ["[2001:db8:1::11]:51820", "192.0.2.1:7"].map(address)
        );
        let after = |responders: &[SocketAddr]| {
            let mut settings = token.settings.clone();
            contacts.keep_responders(responders, &mut settings);
            anchors(&settings)
        };
        assert_eq!(after(&contacts.all[1..]), "[2001:db8:1::11] 192.0.2.1:7");
        assert_eq!(
            after(&contacts.all[2..3]),
            "[2001:db8:1::11] 192.0.2.1:7 203.0.113.5"
        );
    }

    #[test]
    fn missing_ip_family_is_not_reported_as_silence() {
        let code = |outcomes: &[(&str, ContactOutcome)]| {
            let outcomes: Vec<_> = outcomes
                .iter()
                .map(|(at, outcome)| (address(at), *outcome))
                .collect();
            Contacts::default().unreachable(&outcomes).code()
        };
        let no_ipv6 = ("[2001:db8:1::10]:51820", ContactOutcome::NoRoute);
        let private = ("192.168.1.9:51820", ContactOutcome::NoResponse);
        let closed = ("203.0.113.5:51820", ContactOutcome::PortClosed);
        assert_eq!(code(&[no_ipv6, private]), Code::E_JOIN_NETWORK);
        assert_eq!(code(&[no_ipv6, closed]), Code::E_JOIN_SILENCE);
        assert_eq!(code(&[private]), Code::E_JOIN_SILENCE);
    }
}

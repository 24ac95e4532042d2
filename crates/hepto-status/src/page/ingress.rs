//! The website section: what a visitor gets from this node. The fixes are in the problem list.

use hepto_ingress::status::{
    DnsNameStatus, DnsRole, FamilyState, IngressStatus, ReachabilityStatus,
};

use super::html_escaping::{Markup, tag};
use super::language::{Language, fill};

/// Renders the body of the section.
pub fn ingress(status: &IngressStatus, language: Language) -> Markup {
    let strings = language.strings();
    let row = |(header, cell): (String, Markup)| {
        let cells = [tag("th", &[("scope", "row")], header), tag("td", &[], cell)];
        tag("tr", &[], cells)
    };
    let families = status.families().map(|(family, result)| {
        (
            fill(strings.visitors, &[&family]),
            reachability(result, language),
        )
    });
    let names = status
        .names
        .iter()
        .map(|name| (name.name.clone(), record(name, language)));
    let certificates = (!status.certificates.is_empty()).then(|| {
        let valid = status.valid_certificates();
        let all = status.certificates.len();
        let count = fill(strings.of, &[&valid, &all]);
        (strings.valid_certificates.to_owned(), count.into())
    });
    let rows: Vec<Markup> = families.chain(names).chain(certificates).map(row).collect();
    let role = match status.dns {
        Some(DnsRole::Active) => Some(strings.dns_active),
        Some(DnsRole::Standby) => Some(strings.dns_standby),
        _ => (status.enabled && status.ipv4.is_none()).then_some(strings.ingress_waiting),
    };
    let table = (!rows.is_empty()).then(|| tag("table", &[], tag("tbody", &[], rows)));
    let parts: [Markup; 2] = [role.map(|role| tag("p", &[], role)).into(), table.into()];
    parts.into()
}

fn reachability(status: &ReachabilityStatus, language: Language) -> Markup {
    let strings = language.strings();
    let failure = |text: &str| tag("strong", &[], text);
    match status.state {
        FamilyState::Reachable => strings.visitors_reach.into(),
        FamilyState::NoAddress => strings.no_public_address.into(),
        FamilyState::PortClosed => failure(strings.port_closed),
        FamilyState::AnotherDeviceAnswers => failure(strings.other_device),
        FamilyState::Cgnat => failure(strings.behind_cgnat),
        FamilyState::ControllerDown => failure(strings.controller_down),
        FamilyState::Unchecked | FamilyState::Unknown => strings.visitors_unchecked.into(),
    }
}

fn record(name: &DnsNameStatus, language: Language) -> Markup {
    let strings = language.strings();
    let text = match name.addresses.first() {
        _ if name.points_here => strings.points_here.to_owned(),
        Some(address) => fill(strings.points_to, &[address]),
        None => strings.no_record.to_owned(),
    };
    if name.points_elsewhere {
        tag("strong", &[], text)
    } else {
        text.into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shows_families_names_and_certificates_in_both_languages() {
        for (language, expected) in [
            (
                Language::English,
                [
                    "Reach this node",
                    "A port is closed",
                    "Points to this node",
                    "1 of 2",
                ],
            ),
            (
                Language::French,
                [
                    "Joignent ce nœud",
                    "Un port est fermé",
                    "Pointe vers ce nœud",
                    "1 sur 2",
                ],
            ),
        ] {
            let markup = ingress(&IngressStatus::sample(), language);
            let text = markup.as_str().replace('\u{a0}', " ");
            assert!(expected.iter().all(|part| text.contains(part)), "{text}");
        }
    }
}

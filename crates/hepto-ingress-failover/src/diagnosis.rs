//! Describes what a visitor gets, and names the cause and the fix of each failure.

use std::net::IpAddr;
use std::time::Duration;

use hepto_base::Timestamp;
use hepto_ddns::{Failure, NEGATIVE_CACHE_TIME, Record};
use hepto_diagnostic::{Diagnostic, diagnostic};

use crate::dns_records::{Name, Names, Slot};
use crate::failover::Failover;
use crate::health::{Health, Offer};
use crate::message::CheckResult;
use crate::reachability::Reachability;
use crate::status::{DnsNameStatus, FamilyState, ReachabilityStatus};

/// Time after the controller's start from which the lack of a checker is reported.
const UNCHECKED_DELAY: Duration = Duration::from_secs(60);
/// Time for which a record may differ: enough for a takeover and for caches to expire.
const MISMATCH_DELAY: Duration = Duration::from_secs(180);

pub(crate) fn families(health: &Health, now: Timestamp) -> [ReachabilityStatus; 2] {
    let is_cgnat = health.is_behind_cgnat && !health.is_ipv4_verified();
    let report = |family: &Reachability, has_address: bool, is_cgnat: bool| {
        let verdict = family.verdict.as_ref();
        let is_current = |address| family.is_current(now) && family.candidates.contains(address);
        let checked = verdict.and_then(|verdict| match verdict.result {
            CheckResult::Reachable => {
                is_current(&verdict.address).then_some(FamilyState::Reachable)
            }
            CheckResult::Closed(_) => Some(FamilyState::PortClosed),
            CheckResult::OtherDevice(_) => Some(FamilyState::AnotherDeviceAnswers),
            CheckResult::Inconclusive => None,
        });
        let state = match checked {
            _ if !has_address => FamilyState::NoAddress,
            _ if is_cgnat => FamilyState::Cgnat,
            _ if health.controller_failure().is_some() => FamilyState::ControllerDown,
            checked => checked.unwrap_or(FamilyState::Unchecked),
        };
        let address = match verdict {
            Some(verdict) if has_address => Some(verdict.address),
            _ => None,
        };
        let is_candidate = |address: &IpAddr| family.candidates.contains(address);
        ReachabilityStatus {
            state,
            address: address
                .filter(is_candidate)
                .or(family.candidates.first().copied())
                .or(address),
            checked_by: match verdict {
                Some(verdict) if checked == Some(state) => Some(verdict.checker.clone()),
                _ => None,
            },
        }
    };
    [
        report(&health.ipv4, health.network.ipv4.is_some(), is_cgnat),
        report(&health.ipv6, !health.network.ipv6.is_empty(), false),
    ]
}

pub(crate) fn health_problems(health: &Health, now: Timestamp) -> Vec<Diagnostic> {
    let mut problems: Vec<_> = health
        .controller_failure()
        .map(|result| match result {
            CheckResult::OtherDevice(port) => diagnostic!(W_INGRESS_CONTROLLER::no_route, port),
            CheckResult::Closed(port) => diagnostic!(W_INGRESS_CONTROLLER::not_running, port),
            _ => diagnostic!(W_INGRESS_CONTROLLER::not_running, port = 80),
        })
        .into_iter()
        .collect();
    let checks = [("IPv4", &health.ipv4), ("IPv6", &health.ipv6)];
    for (report, (family, checks)) in families(health, now).into_iter().zip(checks) {
        let checker = report.checked_by.as_deref().unwrap_or_default();
        let port = checks
            .verdict
            .as_ref()
            .and_then(|verdict| verdict.result.failed_port());
        problems.push(match (report.state, report.address.zip(port)) {
            (FamilyState::PortClosed, Some((IpAddr::V4(address), port))) => {
                diagnostic!(W_INGRESS_CLOSED, checker, address, port)
            }
            (FamilyState::PortClosed, Some((IpAddr::V6(address), port))) => {
                diagnostic!(W_INGRESS_CLOSED_IPV6, checker, address, port)
            }
            (FamilyState::AnotherDeviceAnswers, Some((address, port))) => {
                diagnostic!(W_INGRESS_DEVICE, checker, address, port)
            }
            (FamilyState::Cgnat, _) => diagnostic!(W_INGRESS_CGNAT),
            (FamilyState::Unchecked, _) if health.has_been_up_for(UNCHECKED_DELAY, now) => {
                diagnostic!(W_INGRESS_UNCHECKED, family)
            }
            _ => continue,
        });
    }
    problems
}

fn points_elsewhere(name: &Name, now: Timestamp) -> bool {
    let Some(since) = name.mismatch_since else {
        return false;
    };
    if name.record.as_ref().is_some_and(Record::is_empty) {
        // A resolver may have cached the absence just before the update.
        now >= name.first_update_at.unwrap_or(since) + NEGATIVE_CACHE_TIME
    } else {
        now >= since + MISMATCH_DELAY
    }
}

pub(crate) fn names(names: &Names, own: &[IpAddr], now: Timestamp) -> Vec<DnsNameStatus> {
    let report = |name: &Name| {
        let addresses: Vec<IpAddr> = name
            .record
            .iter()
            .flat_map(|record| record.addresses())
            .collect();
        DnsNameStatus {
            name: name.name.clone(),
            points_here: addresses.iter().any(|address| own.contains(address)),
            points_elsewhere: points_elsewhere(name, now),
            addresses,
        }
    };
    names.names.iter().map(report).collect()
}

pub(crate) fn dns_problems(
    names: &Names,
    failover: &Failover,
    offer: &Offer,
    own: &[IpAddr],
    now: Timestamp,
) -> Vec<Diagnostic> {
    let is_needed = failover.is_active() || failover.is_unserved(now) || failover.is_taking_over();
    let failures = names
        .slots
        .iter()
        .filter_map(|slot| update_problem(slot, is_needed));
    let mut problems: Vec<Diagnostic> = failures.collect();
    problems.dedup();
    for slot in &names.slots {
        if failover.is_active()
            && let Some(family) = slot.updater.erased_family()
        {
            let name = &slot.settings.name;
            problems.push(diagnostic!(W_INGRESS_DNS::erased, name, family));
        }
    }
    let provider = names.slots.first().map(|slot| slot.settings.provider);
    // A standby leaves the records to the active node.
    let is_responsible = provider.is_none() || failover.is_active();
    for entry in names
        .names
        .iter()
        .filter(|name| is_responsible && points_elsewhere(name, now))
    {
        let name = &entry.name;
        let mut addresses = entry.record.iter().flat_map(|record| record.addresses());
        let is_published = |address| match address {
            IpAddr::V4(_) => offer.has_ipv4,
            IpAddr::V6(_) => offer.has_ipv6,
        };
        problems.push(
            match (addresses.find(|address| !own.contains(address)), provider) {
                (None, _) => diagnostic!(W_INGRESS_DNS::missing, name),
                (Some(address), None) => diagnostic!(W_INGRESS_DNS::not_updated, name, address),
                (Some(address), Some(provider))
                    if !provider.can_remove_family() && !is_published(address) =>
                {
                    diagnostic!(W_INGRESS_DNS::stale_family, name, address)
                }
                (Some(address), Some(_)) => diagnostic!(W_INGRESS_DNS::elsewhere, name, address),
            },
        );
    }
    if let Some(Name { name, .. }) = names.names.first()
        && !offer.is_empty()
    {
        if let Some(at) = failover.delayed_until(now)
            && failover.is_unserved(now)
        {
            // Rounded, because every change of a problem is written to Kubernetes.
            let delay = Duration::from_secs(at.duration_since(now).as_secs().next_multiple_of(300));
            problems.push(diagnostic!(W_INGRESS_DNS::hold_down, name, delay));
        }
        if failover.is_waiting_for_a_site(now) {
            problems.push(diagnostic!(W_INGRESS_DNS::no_site, name));
        }
        if failover.monitor.is_provider_unreachable() {
            problems.push(diagnostic!(W_INGRESS_DNS_UPDATE::unreachable, name));
        }
    }
    problems
}

/// A rejection is reported on a standby too, because it prevents the next takeover.
fn update_problem(slot: &Slot, is_needed: bool) -> Option<Diagnostic> {
    let name = &slot.settings.name;
    match slot.updater.failure()? {
        Failure::Rejected(reason) => {
            Some(diagnostic!(W_INGRESS_DNS_UPDATE::rejected, name, reason))
        }
        failure => (is_needed && slot.updater.has_address()).then(|| {
            let cause = failure.cause();
            diagnostic!(W_INGRESS_DNS_UPDATE::failed, name, cause)
        }),
    }
}

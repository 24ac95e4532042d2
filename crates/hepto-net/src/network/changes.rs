//! Waits for external changes, and turns them into events.
//!
//! The caller's event loop cancels [`Network::changed`] whenever anything else happens, so it keeps
//! its progress: on a busy machine, a client that polls the node would otherwise keep a check from
//! ever finishing. [`Network::take_event`] does start over, so it must run outside the `select!`.

use std::panic::resume_unwind;

use tokio::time::Instant;

use super::{Network, nat};
use crate::error::Error;
use crate::firewall::{Loaded, Ruleset};
use crate::nat::{Applied, Monitor};
use crate::plan::{Action, Step, Subject};
use crate::watch::{Event, ParentChange, Wake};

/// The result of a check that runs programs, and therefore runs in the background.
pub(super) enum Checked {
    /// The rules in the node's namespace.
    Firewall(Result<Option<Loaded>, Error>),
    /// The host's side of a NAT uplink, and whether another program has changed it.
    Nat(Box<Applied>, bool),
}

impl Network {
    /// Waits for the next external change. Fails if the kernel closes a subscription, or if the
    /// network cannot be observed. An event loop uses [`Network::changed`] instead.
    pub async fn event(&mut self) -> Result<Event, Error> {
        loop {
            self.changed().await?;
            if let Some(event) = self.take_event().await? {
                return Ok(event);
            }
        }
    }

    /// Waits until [`Network::take_event`] may have an event. Cancel-safe.
    pub async fn changed(&mut self) -> Result<(), Error> {
        while self.events.is_empty() {
            if let Some(check) = &mut self.check {
                let checked = check.await;
                self.check = None;
                self.on_checked(checked.unwrap_or_else(|error| resume_unwind(error.into_panic())))?;
                continue;
            }
            let wake = tokio::select! {
                wake = self.watch.wake() => wake,
                due = nat::check_due(&mut self.nat_monitor) => due.map(|nft_changed| Wake::Nat { nft_changed }),
                () = self.retry.due() => {
                    self.events.push_back(Event::RetryDue);
                    break;
                }
            };
            match wake.map_err(|error| Error::netlink("reading netlink notifications", error))? {
                Wake::Firewall => self.start_firewall_check(),
                Wake::Nat { nft_changed } => self.start_nat_check(nft_changed),
                Wake::Links => break,
                Wake::HostAddress(address) => {
                    self.watch.host_address_seen(address);
                    self.events.push_back(Event::HostAddress(address));
                }
            }
        }
        Ok(())
    }

    /// Returns a queued event, or observes the links to find one. Starts over if it is cancelled.
    pub async fn take_event(&mut self) -> Result<Option<Event>, Error> {
        if self.events.is_empty() {
            self.check_links().await?;
        }
        Ok(self.events.pop_front())
    }

    /// Loading the rules replaces the table, which also notifies a removal, so this checks whether
    /// they are really gone.
    fn start_firewall_check(&mut self) {
        let read = self.read_sysctls_and_firewall(Vec::new());
        let check = async { Checked::Firewall(read.await.map(|(_, loaded)| loaded)) };
        self.check = Some(tokio::spawn(check));
    }

    fn start_nat_check(&mut self, nft_changed: bool) {
        let Some(mut applied) = self.nat.applied.clone() else {
            return self.nat_monitor.iter_mut().for_each(Monitor::checked);
        };
        self.check = Some(tokio::task::spawn_blocking(move || {
            let has_drifted = applied.has_drifted(nft_changed);
            Checked::Nat(Box::new(applied), has_drifted)
        }));
    }

    fn on_checked(&mut self, checked: Checked) -> Result<(), Error> {
        match checked {
            Checked::Firewall(loaded) => {
                let loaded = loaded?;
                let wanted = self.ruleset.as_ref().map(Ruleset::loaded);
                self.watch.firewall_seen();
                if wanted.is_some() && loaded != wanted {
                    self.events.push_back(Event::FirewallGone);
                }
            }
            Checked::Nat(applied, has_drifted) => {
                self.nat.applied = Some(*applied);
                self.nat_monitor.iter_mut().for_each(Monitor::checked);
                if has_drifted {
                    self.events.push_back(Event::HostFirewall);
                }
            }
        }
        Ok(())
    }

    async fn check_links(&mut self) -> Result<(), Error> {
        let observed = self.observe_links().await?;
        let is_ruleset_outdated =
            self.settings.lan_filter.is_some() && self.desired_ruleset().await? != self.ruleset;
        let events = self.watch.links_seen(&observed, Instant::now());
        self.record_observation(&observed);
        // A parent that reappears needs no retry: its uplink and addresses are recreated.
        if events.contains(&Event::Parent(ParentChange::Up)) {
            self.retry_duplicates = true;
        }
        let drift = self.drift(&observed);
        // These events already trigger a convergence.
        let converge_pending = events
            .iter()
            .any(|event| matches!(event, Event::Parent(_) | Event::UplinkGone));
        self.events.extend(events);
        if !converge_pending && (is_ruleset_outdated || self.is_nat_outdated(&observed)) {
            self.events.push_back(Event::Renumbered);
        } else if !converge_pending && !drift.is_empty() && drift != self.unapplied_steps {
            let is_renumbering = |step: &Step| {
                let pair = matches!(step.subject, Subject::HostLink | Subject::HostEnd);
                pair || matches!(step.action, Action::Deprecate(_))
            };
            let event = if drift.iter().all(is_renumbering) {
                Event::Renumbered
            } else {
                Event::Drift
            };
            self.unapplied_steps = drift;
            self.events.push_back(event);
        }
        Ok(())
    }
}

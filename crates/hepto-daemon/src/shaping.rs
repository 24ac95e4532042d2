//! Automatic shaping: passes counters and probe results to the controller of `hepto-shaper`, and
//! its limits to the uplink and the tunnel.
//!
//! This is not a service. It probes several times per second, and awaits netlink requests with
//! exclusive access to the network, while a service gets a read-only view at most once per second.

mod accounting;

use std::time::Duration;

use hepto_config::Config;
use hepto_diagnostic::{Diagnostic, diagnostic};
use hepto_net::bandwidth::Direction;
use hepto_net::{Error, Network};
use hepto_shaper::{Controller, DOWN, PROBE_INTERVAL, Peer, Sample, UP};
use hepto_status::{DirectionStatus, ShapingStatus};
use hepto_tunnel::Tunnel;
use rustix::io::Errno;
use tokio::time::{Instant, sleep_until};

use self::accounting::Accounting;

/// Time without a limit after the kernel has rejected one.
const RETRY_INTERVAL: Duration = Duration::from_secs(600);

/// The kernel's limit is updated once it differs by this fraction: 0.5 %.
const MIN_CHANGE_DIVISOR: u64 = 200;

/// An older reply is left over from the last time that the node was busy.
const MAX_SAMPLE_AGE: Duration = Duration::from_secs(5);

/// The controller and its timer.
pub(super) struct Shaping {
    is_enabled: bool,
    /// The configured upload limit.
    cap: Option<u64>,
    controller: Controller,
    accounting: Accounting,
    started: Instant,
    last_tick: Instant,
    /// The peers to probe at the next tick. Without any, the event loop's schedule triggers it.
    probed: Vec<[u8; 32]>,
    /// Why the last limit of each direction could not be set, and when to retry.
    failures: [Option<(Diagnostic, Instant)>; 2],
}

impl Shaping {
    pub fn new(config: &Config, tunnel: &Tunnel) -> Shaping {
        let limits = &config.limits;
        tunnel.set_shaped_rate(limits.up);
        Shaping {
            is_enabled: limits.auto_shaping,
            cap: limits.up,
            controller: Controller::new([limits.up, limits.down]),
            accounting: Accounting::new(),
            started: Instant::now(),
            last_tick: Instant::now(),
            probed: Vec::new(),
            failures: [None, None],
        }
    }

    pub fn is_probing(&self) -> bool {
        !self.probed.is_empty()
    }

    /// Waits until the next probes are due, or forever if the node is idle. Cancel-safe.
    pub async fn due(&self) {
        match self.is_probing() {
            true => sleep_until(self.last_tick + PROBE_INTERVAL).await,
            false => std::future::pending().await,
        }
    }

    /// Runs one step of the controller. Returns true if a change of the shaper failed, so that the
    /// network must converge.
    pub async fn tick(&mut self, network: &mut Network, tunnel: &Tunnel) -> bool {
        // A missing uplink carries no traffic, and is reported elsewhere.
        let usage = network.usage().await.ok().flatten();
        let now = self.started.elapsed();
        let reports = tunnel.peers();
        let traffic = self
            .accounting
            .record(now, usage, &reports, network, tunnel);
        let mut peers = Vec::new();
        for report in reports
            .iter()
            .filter(|report| self.is_enabled && report.last_handshake.is_some())
        {
            let endpoint = report
                .endpoint
                .filter(|endpoint| !network.is_local(endpoint.ip()));
            peers.extend(endpoint.map(|endpoint| Peer {
                key: report.public_key,
                endpoint,
                round_trip: report.round_trip,
            }));
        }
        self.controller.set_peers(&peers);
        for key in &self.probed {
            for sample in tunnel
                .probe_delay(key)
                .into_iter()
                .filter(|sample| sample.age < MAX_SAMPLE_AGE)
            {
                let sample = Sample {
                    sent: now.saturating_sub(sample.age),
                    outbound_ms: sample.outbound_ms.into(),
                    round_trip_ms: sample.round_trip_ms.into(),
                };
                self.controller.on_sample(now, key, sample);
            }
        }
        self.probed = self.controller.tick(now, traffic);
        self.last_tick = self.started + now;
        let mut has_failed = false;
        for index in [UP, DOWN] {
            let is_installed = usage.is_none_or(|usage| usage[index].limited.is_some());
            has_failed |= !self.apply(index, is_installed, network).await;
        }
        tunnel.set_shaped_rate(network.automatic_limits().up.or(self.cap));
        has_failed
    }

    /// Updates the kernel's limit of one direction. Returns false on failure.
    async fn apply(&mut self, index: usize, is_installed: bool, network: &mut Network) -> bool {
        self.failures[index].take_if(|(_, retry)| *retry <= Instant::now());
        let direction = Direction::BOTH[index];
        let estimate = self.controller.estimates()[index];
        let current = network.automatic_limits().of(direction);
        match (current, estimate.limit) {
            (None, None) => return true,
            (Some(current), Some(limit))
                if is_installed && current.abs_diff(limit) < limit / MIN_CHANGE_DIVISOR =>
            {
                return true;
            }
            (Some(_), Some(_)) => {
                tracing::trace!(?direction, ?estimate, "changing the automatic limit")
            }
            (None, Some(bits_s)) => {
                tracing::info!(
                    ?direction,
                    bits_s,
                    "the Internet connection is congested: limiting the node's rate"
                );
            }
            (Some(_), None) => tracing::info!(?direction, "removing the automatic limit"),
        }
        let Err(error) = network.set_automatic_limit(direction, estimate.limit).await else {
            return true;
        };
        // Other errors mean that the uplink is gone or being recreated.
        let backoff = if let Error::Bandwidth { source } = &error
            && Errno::from_io_error(source) != Some(Errno::NODEV)
        {
            let problem = diagnostic!(W_NET_SHAPING, error = source);
            problem.log();
            self.failures[index] = Some((problem, Instant::now() + RETRY_INTERVAL));
            RETRY_INTERVAL
        } else {
            tracing::debug!(%error, "cannot change the automatic limit");
            Duration::from_secs(5)
        };
        self.controller
            .suspend(index, self.started.elapsed() + backoff);
        false
    }

    /// The reason why a needed limit is missing, if any.
    pub fn problem(&self) -> Option<Diagnostic> {
        let mut failures = self.failures.iter().flatten();
        failures.next().map(|(problem, _)| problem.clone())
    }

    pub fn status(&self) -> ShapingStatus {
        let [up, down] = self.controller.estimates().map(|estimate| DirectionStatus {
            rate_bits_s: estimate.rate,
            limit_bits_s: estimate.limit,
            capacity_bits_s: estimate.capacity,
            delay_ms: estimate.delay_ms.map(|delay| delay.round() as u64),
        });
        ShapingStatus {
            enabled: self.is_enabled,
            up,
            down,
            upload: self.accounting.upload(),
        }
    }
}

//! The uplink's bandwidth limits and traffic counters.

use std::net::IpAddr;

use ipnet::IpNet;

use super::Network;
use crate::bandwidth::{Direction, INGRESS, Rates, Shape, ShaperStats, Usage};
use crate::error::Error;
use crate::netlink::Tree;
use crate::settings::UPLINK;
use crate::shaper::Shaper;
use crate::state::{Link, Observed, ObservedLimits};

/// Private and link-local networks (RFC 1918, RFC 4193, RFC 4291), which no provider routes.
const PRIVATE_NETWORKS: [&str; 5] = [
    "10.0.0.0/8",
    "172.16.0.0/12",
    "192.168.0.0/16",
    "fc00::/7",
    "fe80::/10",
];

/// Returns the networks that are reached without the Internet connection.
pub(super) fn local_networks(observed: &Observed) -> Vec<IpNet> {
    let own = observed.uplink.iter().flat_map(|uplink| &uplink.addresses);
    let host = observed.nat.iter().flat_map(|nat| &nat.addresses);
    let on_link = own.chain(host).map(|address| address.net.trunc());
    let private = PRIVATE_NETWORKS.iter().filter_map(|net| net.parse().ok());
    IpNet::aggregate(&private.chain(on_link).collect())
}

impl Network {
    /// Reads the configured limits that are installed. An automatic limit of this process counts as
    /// the configured one, which its tree enforces too. One left by an earlier process counts as an
    /// incomplete tree, so the next convergence removes it.
    pub(super) async fn limits(&self, links: &[Link]) -> Result<ObservedLimits, Error> {
        let (up, down) = self.trees(links).await?;
        let configured = self.settings.bandwidth.rates.rounded();
        let observe = |direction, tree: Tree, is_attached: bool, exists: bool| {
            let rate = if is_attached { tree.rate } else { None };
            let cap = configured.of(direction);
            match (tree.is_automatic, self.automatic.of(direction).and(rate)) {
                (false, _) => (rate, exists),
                (true, Some(_)) => (cap, cap.is_some()),
                (true, None) => (None, true),
            }
        };
        let down = observe(
            Direction::Down,
            down,
            up.redirected,
            up.redirected || down.has_root,
        );
        let up = observe(Direction::Up, up, true, up.has_root);
        Ok(ObservedLimits {
            rates: Rates {
                up: up.0,
                down: down.0,
            },
            up: up.1,
            down: down.1,
        })
    }

    /// Reads the trees of the uplink and of the ifb device.
    async fn trees(&self, links: &[Link]) -> Result<(Tree, Tree), Error> {
        let tree = async |name: &str| match links.iter().find(|link| link.name == name) {
            Some(link) => self.node.tree(link.index).await,
            None => Ok(Tree::default()),
        };
        Ok((tree(UPLINK).await?, tree(INGRESS).await?))
    }

    /// Returns the traffic counters of the directions that have a configured limit. They restart
    /// when an automatic limit is added or removed.
    ///
    /// # Errors
    /// A netlink request failed.
    pub async fn shaper_stats(&self) -> Result<ShaperStats, Error> {
        let (up, down) = self.trees(&self.node.links().await?).await?;
        let configured = self.settings.bandwidth.rates;
        let traffic = |tree: Tree| tree.rate.map(|_| tree.traffic);
        Ok(ShaperStats {
            up: configured.up.and(traffic(up)),
            down: if up.redirected {
                configured.down.and(traffic(down))
            } else {
                None
            },
        })
    }

    /// Returns the uplink's byte counters in the order of [`Direction::BOTH`], or `None` if there
    /// is no uplink. Without an automatic limit, this takes one netlink request.
    ///
    /// # Errors
    /// A netlink request failed.
    pub async fn usage(&self) -> Result<Option<[Usage; 2]>, Error> {
        let Some(uplink) = self.node.link_counters(UPLINK).await? else {
            return Ok(None);
        };
        let usage = async |direction: Direction, total| {
            let link = match (self.automatic.of(direction), direction) {
                (None, _) => None,
                (Some(_), Direction::Up) => Some(uplink),
                (Some(_), Direction::Down) => self.node.link_counters(INGRESS).await?,
            };
            let limited = match link {
                Some(link) => self.node.limited_bytes(link.index).await?,
                None => None,
            };
            Ok::<_, Error>(Usage { total, limited })
        };
        Ok(Some([
            usage(Direction::Up, uplink.tx_bytes).await?,
            usage(Direction::Down, uplink.rx_bytes).await?,
        ]))
    }

    /// Returns true if `address` is reached without the Internet connection. Automatic limits do
    /// not apply to such traffic.
    pub fn is_local(&self, address: IpAddr) -> bool {
        self.local_networks.iter().any(|net| net.contains(&address))
    }

    /// The automatic limits that are installed.
    pub fn automatic_limits(&self) -> Rates {
        self.automatic
    }

    /// Sets or removes a limit in bits per second on the traffic that leaves the local network. The
    /// configured limit still applies. The next process that adopts the network removes it.
    ///
    /// # Errors
    /// The kernel lacks a qdisc, or the uplink is gone. The direction then has no automatic limit,
    /// and [`Network::converge`] must restore the configured one.
    pub async fn set_automatic_limit(
        &mut self,
        direction: Direction,
        rate: Option<u64>,
    ) -> Result<(), Error> {
        let existed = self.automatic.of(direction).is_some();
        self.automatic.set(direction, None);
        let shaper = Shaper {
            node: &self.node,
            netns: &self.netns,
            mesh_port: self.settings.bandwidth.mesh_port,
            direction,
        };
        let shape = Shape {
            cap: self.settings.bandwidth.rates.rounded().of(direction),
            automatic: rate,
        };
        match (rate, shape.cap) {
            (None, _) if !existed => {}
            (None, None) => shaper.remove().await?,
            (None, Some(_)) => shaper.install(shape, &[]).await?,
            // The update fails if the uplink was recreated in the meantime.
            (Some(_), _) if existed && shaper.update(shape).await.is_ok() => {}
            (Some(_), _) => shaper.install(shape, &self.local_networks).await?,
        }
        self.automatic.set(direction, rate);
        Ok(())
    }
}

//! The simulated DNS provider and caching resolvers.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::ops::Range;
use std::time::Duration;

use hepto_base::Timestamp;
use hepto_ddns::{Failure, Ipv4, Provider, Receipt, Record, Update};

/// deSEC accepts two requests per domain in this time, and does not count those that it throttles.
const DESEC_WINDOW: Duration = Duration::from_secs(120);
/// For how long deSEC lets resolvers cache that a name has no record.
pub const NEGATIVE_TTL: Duration = Duration::from_secs(300);

/// A request that reached the provider.
#[derive(Debug)]
pub struct Request {
    pub at: Timestamp,
    pub node: usize,
    /// Separated by commas.
    pub names: String,
}

#[derive(Debug)]
pub struct Zone {
    pub provider: Provider,
    pub ttl: Duration,
    /// The domains of the account.
    pub domains: Vec<&'static str>,
    /// The ingress names, and a record for each.
    pub names: Vec<String>,
    pub records: Vec<Record>,
    /// The records of the nodes' own names.
    pub node_records: BTreeMap<String, Record>,
    /// The response to all updates.
    pub failure: Option<Failure>,
    /// Responds with HTTP 200 and an unknown text, and changes nothing.
    pub ignores: bool,
    /// Like Dyn: a request erases the record of the family that it lacks.
    pub erases: bool,
    pub is_online: bool,
    pub requests: Vec<Request>,
    /// The times of the requests that count against the limit of each domain.
    pub history: BTreeMap<&'static str, Vec<Timestamp>>,
    /// For each HTTP 429: the node, the domain, and the times between which it must not retry.
    pub throttled: Vec<(usize, &'static str, Range<Timestamp>)>,
    /// The nodes that changed the first name, in order.
    pub writers: Vec<usize>,
}

impl Zone {
    pub fn new(provider: Provider) -> Self {
        Zone {
            provider,
            ttl: Duration::from_secs(60),
            domains: vec!["example.org"],
            names: Vec::new(),
            records: Vec::new(),
            node_records: BTreeMap::new(),
            failure: None,
            ignores: false,
            erases: provider == Provider::Desec,
            is_online: true,
            requests: Vec::new(),
            history: BTreeMap::new(),
            throttled: Vec::new(),
            writers: Vec::new(),
        }
    }

    /// Applies an update. Panics if a node ignores a `Retry-After`.
    pub fn update(
        &mut self,
        request: Request,
        update: Update,
        source: Ipv4Addr,
    ) -> Result<Receipt, Failure> {
        let node = request.node;
        let at = request.at;
        let names = request.names.clone();
        self.requests.push(request);
        self.failure.clone().map_or(Ok(()), Err)?;
        if self.provider == Provider::Desec {
            self.throttle(node, self.domain(&names)?, at)?;
        } else {
            assert!(!names.contains(','), "{names}");
        }
        if self.ignores {
            return Ok(Receipt::Unknown);
        }
        let ipv4 = update.target.ipv4.map(|ipv4| match ipv4 {
            Ipv4::Address(address) => address,
            Ipv4::Source => source,
        });
        let before = self.records[0].clone();
        let erases = self.erases || (self.provider == Provider::DuckDns && update.removes_family);
        for name in names.split(',') {
            let record = match self.names.iter().position(|known| known == name) {
                Some(index) => &mut self.records[index],
                None => self.node_records.entry(name.into()).or_default(),
            };
            if erases || ipv4.is_some() {
                record.ipv4 = ipv4.into_iter().collect();
            }
            if erases || update.target.ipv6.is_some() {
                record.ipv6 = update.target.ipv6.into_iter().collect();
            }
        }
        if self.records[0] != before {
            self.writers.push(node);
        }
        if self.provider == Provider::Desec {
            return Ok(Receipt::Success);
        }
        Ok(ipv4.map_or(Receipt::Success, Receipt::Address))
    }

    /// deSEC requires that all names are in one domain of the account.
    fn domain(&self, names: &str) -> Result<&'static str, Failure> {
        let domain_of = |name: &str| {
            let parents = self
                .domains
                .iter()
                .filter(|domain| format!(".{name}").ends_with(&format!(".{domain}")));
            parents.copied().max_by_key(|domain| domain.len())
        };
        let domains: Option<Vec<_>> = names.split(',').map(domain_of).collect();
        let mut domains = domains.ok_or(Failure::Rejected("nohost".into()))?;
        domains.dedup();
        match domains[..] {
            [domain] => Ok(domain),
            _ => Err(Failure::Refused("HTTP 400".into())),
        }
    }

    fn throttle(
        &mut self,
        node: usize,
        domain: &'static str,
        now: Timestamp,
    ) -> Result<(), Failure> {
        for (client, limited, delay) in &self.throttled {
            let is_early = (*client, *limited) == (node, domain) && delay.contains(&now);
            assert!(!is_early, "request before Retry-After: {self:?}");
        }
        let history = self.history.entry(domain).or_default();
        history.retain(|at| now < *at + DESEC_WINDOW);
        if let [oldest, _] = history[..] {
            let retry_at = oldest + DESEC_WINDOW;
            // The response takes a second.
            self.throttled
                .push((node, domain, now + Duration::from_secs(1)..retry_at));
            return Err(Failure::RateLimited(Some(
                retry_at.duration_since(now).into(),
            )));
        }
        history.push(now);
        Ok(())
    }
}

#[derive(Debug, Default)]
pub struct Resolver {
    /// The record of each name, and its expiry.
    cache: BTreeMap<String, (Record, Timestamp)>,
}

impl Resolver {
    /// Without a connection, it responds only until the cache expires.
    pub fn resolve(&mut self, zone: &Zone, is_online: bool, now: Timestamp) -> Option<Vec<Record>> {
        self.cache.retain(|_, (_, expiry)| now < *expiry);
        if is_online {
            for (name, record) in zone.names.iter().zip(&zone.records) {
                let ttl = if record.is_empty() {
                    NEGATIVE_TTL
                } else {
                    zone.ttl
                };
                let entry = self.cache.entry(name.clone());
                entry.or_insert_with(|| (record.clone(), now + ttl));
            }
        }
        let cached = |name| Some(self.cache.get(name)?.0.clone());
        zone.names.iter().map(cached).collect()
    }
}

//! Mutual exclusion between masters, using a Kubernetes Lease
//! (<https://kubernetes.io/docs/concepts/architecture/leases/>) that the holder renews.
//!
//! Expiry is measured only with the local clock, because other clocks may be wrong: the Lease must
//! change while it is observed.

use std::time::Duration;

use k8s_openapi::api::coordination::v1::{Lease as Object, LeaseSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::MicroTime;
use k8s_openapi::jiff::Timestamp;
use kube::api::PostParams;
use kube::{Api, Client, ResourceExt};
use serde_json::json;
use tokio::time::Instant;

use crate::Error;
use crate::client::patch;
use crate::error::{CONFLICT, NOT_FOUND, tolerate};

/// Marks the identity of a holder that any regular one may replace.
const STANDBY_SUFFIX: &str = "/standby";

/// Result of an attempt to acquire or renew a Lease.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Holder {
    ThisNode,
    Other(String),
}

/// One master's view of a Lease in `kube-system`.
#[derive(Debug)]
pub struct Lease {
    name: &'static str,
    /// A Lease that is not renewed for this long has expired.
    duration: Duration,
    identity: String,
    /// The last resource version written by another holder, and the time it was first seen.
    seen: Option<(String, Instant)>,
}

impl Lease {
    pub fn new(name: &'static str, duration: Duration, identity: &str) -> Lease {
        Lease {
            name,
            duration,
            identity: identity.to_owned(),
            seen: None,
        }
    }

    /// Like [`Lease::new`], for a holder of lower priority. It takes even a free Lease only after
    /// `duration`, and a regular holder takes the Lease from it without waiting.
    pub fn standby(name: &'static str, duration: Duration, identity: &str) -> Lease {
        Lease::new(name, duration, &format!("{identity}{STANDBY_SUFFIX}"))
    }

    /// Acquires or renews the Lease, unless another master holds it.
    pub async fn acquire(&mut self, client: &Client) -> Result<Holder, Error> {
        self.acquire_among(client, |_| true).await
    }

    /// Like [`Lease::acquire`], but takes it at once from a holder that is no longer a master.
    pub async fn acquire_among(
        &mut self,
        client: &Client,
        is_master: impl Fn(&str) -> bool,
    ) -> Result<Holder, Error> {
        let api = Api::<Object>::default_namespaced(client.clone());
        let lease = api.get_opt(self.name).await?;
        let holder = lease.as_ref().map_or("", holder);
        let version = lease.as_ref().and_then(ResourceExt::resource_version);
        let is_held = !holder.is_empty() && !holder.ends_with(STANDBY_SUFFIX) && is_master(holder);
        let must_wait =
            holder != self.identity && (self.identity.ends_with(STANDBY_SUFFIX) || is_held);
        if must_wait && !self.is_expired(version.as_deref().unwrap_or_default(), Instant::now()) {
            return Ok(Holder::Other(holder.to_owned()));
        }
        let written = match &lease {
            Some(_) => {
                let held =
                    json!({ "metadata": { "resourceVersion": version }, "spec": self.spec() });
                patch(&api, self.name, &held).await
            }
            None => {
                let mut lease = Object::default();
                lease.metadata.name = Some(self.name.into());
                lease.spec = Some(self.spec());
                api.create(&PostParams::default(), &lease).await
            }
        };
        Ok(match tolerate(&[NOT_FOUND, CONFLICT], written)? {
            Some(_) => Holder::ThisNode,
            None => Holder::Other("another master".into()),
        })
    }

    /// Releases the Lease if this master holds it. A failure is only logged, because the Lease then
    /// expires by itself.
    pub async fn release(&self, client: &Client) {
        if let Err(error) = self.try_release(client).await {
            tracing::debug!(%error, lease = self.name, "cannot release the Lease");
        }
    }

    async fn try_release(&self, client: &Client) -> Result<(), Error> {
        let api = Api::<Object>::default_namespaced(client.clone());
        let lease = api.get_opt(self.name).await?;
        if let Some(lease) = lease.filter(|lease| holder(lease) == self.identity) {
            let free = json!({
                "metadata": { "resourceVersion": lease.metadata.resource_version },
                "spec": { "holderIdentity": null },
            });
            tolerate(&[NOT_FOUND, CONFLICT], patch(&api, self.name, &free).await)?;
        }
        Ok(())
    }

    /// Returns whether the resource version has been unchanged for the lease duration.
    fn is_expired(&mut self, version: &str, now: Instant) -> bool {
        match &self.seen {
            Some((seen, since)) if seen == version => {
                now.saturating_duration_since(*since) >= self.duration
            }
            _ => {
                self.seen = Some((version.to_owned(), now));
                false
            }
        }
    }

    fn spec(&self) -> LeaseSpec {
        LeaseSpec {
            holder_identity: Some(self.identity.clone()),
            lease_duration_seconds: self.duration.as_secs().try_into().ok(),
            renew_time: Some(MicroTime(Timestamp::now())),
            ..LeaseSpec::default()
        }
    }
}

/// Returns the holder's name, which is empty for a free Lease.
fn holder(lease: &Object) -> &str {
    let spec = lease.spec.as_ref();
    let holder = spec.and_then(|spec| spec.holder_identity.as_deref());
    holder.unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lease_expires_without_renewal() {
        let duration = Duration::from_secs(60);
        let start = Instant::now();
        let mut lease = Lease::new("test", duration, "mars");
        assert!(!lease.is_expired("1", start));
        assert!(!lease.is_expired("1", start + duration / 2));
        assert!(
            !lease.is_expired("2", start + duration),
            "the holder renewed it"
        );
        assert!(!lease.is_expired("2", start + duration * 3 / 2));
        assert!(lease.is_expired("2", start + duration * 2));
    }
}

//! Decides when a certificate of hepto-node's ClusterIssuer is requested again.
//!
//! cert-manager keeps a certificate when its issuer gets another ACME server, and waits 1 to 32
//! hours after a failure. Its self-check does not prevent a failed validation, because the hairpin
//! Service bypasses the router. The decision depends only on the objects, so `ingress status` and
//! every leader agree on it.

use std::time::{Duration, SystemTime};

use hepto_base::Backoff;
use hepto_kube::Error;
use hepto_kube::field::{items, text};
use http::Uri;
use k8s_openapi::jiff::Timestamp;
use kube::Client;
use serde_json::{Value, json};

use super::manifests::{CLUSTER_ISSUER, account_condition};
use crate::model::certificate_expiry::{Failure, Issuance, is_staging, secret_pem};
use crate::model::node_status::IngressNode;
use crate::model::object_names::ISSUER;
use crate::model::setup::Settings;
use crate::rest::{self, Object, one_line};

/// Up to how many consecutive failures each delay applies. Let's Encrypt allows five
/// failed validations per name and hour, and pauses a name after 1,152 consecutive ones. The retries
/// are periodic because a cluster in one home has no checker to notice that a port has opened.
const RETRY_DELAYS: [(u64, Duration); 5] = [
    (1, Duration::from_mins(2)),
    (2, Duration::from_mins(5)),
    (12, Duration::from_mins(20)),
    (60, Duration::from_hours(1)),
    (150, Duration::from_hours(6)),
];

/// The default of `shouldBackoffReissuingOnFailure` in cert-manager's trigger controller.
const CERT_MANAGER_BACKOFF: Backoff = Backoff::from_secs(3600, 32 * 3600);

/// A Certificate object, and what is to happen to it.
pub struct Managed {
    pub certificate: Value,
    /// The directory URL of the current ACME server.
    pub server: String,
    pub issuance: Issuance,
    /// When hepto-node requests it again. `None` leaves that to cert-manager.
    pub due: Option<SystemTime>,
}

/// The ClusterIssuer, and the objects that cert-manager has created for its requests.
struct Acme {
    issuer: Value,
    orders: Vec<Value>,
    challenges: Vec<Value>,
    /// The account is registered, and some ingress node is not known to be unreachable.
    can_validate: bool,
}

/// Lists the Certificates of hepto-node's ClusterIssuer.
pub async fn list(
    client: &Client,
    settings: &Settings,
    nodes: &[IngressNode],
) -> Result<Vec<Managed>, Error> {
    let Some(issuer) = CLUSTER_ISSUER.get(client).await?.filter(rest::is_managed) else {
        return Ok(Vec::new());
    };
    let may_serve = |node: &IngressNode| {
        node.is_ready
            && node.is_approved(&settings.approved_nodes)
            && node.status.may_be_reachable()
    };
    let is_registered = account_condition(&issuer).is_some_and(|ready| ready["status"] == "True");
    // Before the Orders, so that each listed revision has its Order.
    let certificates = rest::CERTIFICATE.select(client, "", &[]).await?;
    let acme = Acme {
        issuer,
        orders: rest::ORDER.select(client, "", &[]).await?,
        challenges: rest::CHALLENGE.select(client, "", &[]).await?,
        can_validate: is_registered && nodes.iter().any(may_serve),
    };
    let mut managed = Vec::new();
    for certificate in certificates {
        let reference = &certificate["spec"]["issuerRef"];
        if reference["name"] == ISSUER && reference["kind"] == "ClusterIssuer" {
            let is_from_previous_server = acme.needs_replacement(client, &certificate).await?;
            managed.push(acme.decide(certificate, is_from_previous_server));
        }
    }
    Ok(managed)
}

impl Managed {
    /// Sets the condition that `cmctl renew` sets. The Secret stays until there is a new certificate.
    /// Fails with a conflict if the Certificate has changed since it was listed.
    pub async fn request(&self, client: &Client, message: &str) -> Result<(), Error> {
        let metadata = &self.certificate["metadata"];
        let mut conditions = items(&self.certificate["status"]["conditions"]).to_vec();
        conditions.retain(|condition| condition["type"] != "Issuing");
        conditions.push(json!({
            "type": "Issuing",
            "status": "True",
            "reason": "ManuallyTriggered",
            "message": message,
            "observedGeneration": metadata["generation"],
            // cert-manager replaces a failed request only if that is older.
            "lastTransitionTime": format!("{:.0}", Timestamp::now()),
        }));
        let patch = json!({
            "metadata": { "resourceVersion": metadata["resourceVersion"] },
            "status": { "conditions": conditions },
        });
        let object = Object::of(rest::CERTIFICATE, &self.certificate);
        object.patch(client, "/status", &patch).await.map(drop)
    }
}

impl Acme {
    fn server(&self) -> &str {
        text(&self.issuer["spec"]["acme"]["server"])
    }

    async fn needs_replacement(&self, client: &Client, certificate: &Value) -> Result<bool, Error> {
        // Trying a staging server must not replace trusted certificates.
        if authority(self.server()).is_some_and(|host| host.contains("staging")) {
            return Ok(false);
        }
        if let Some(order) = self.order(certificate, 0) {
            return Ok(self.is_from_another_server(order));
        }
        // A Secret that was restored, or whose Ingress was recreated, has no Order.
        let namespace = text(&certificate["metadata"]["namespace"]);
        let secret = rest::SECRET.object(namespace, text(&certificate["spec"]["secretName"]));
        let secret = secret.get(client).await?;
        Ok(secret.is_some_and(|secret| is_staging(&secret_pem(&secret))))
    }

    fn decide(&self, certificate: Value, is_from_previous_server: bool) -> Managed {
        let status = &certificate["status"];
        let mut conditions = items(&status["conditions"]).iter();
        let issuing = conditions.find(|condition| condition["type"] == "Issuing");
        let issuing = issuing.unwrap_or(&Value::Null);
        let failed_at = text(&status["lastFailureTime"]).parse::<Timestamp>();
        let (due, failure) = match failed_at.map(SystemTime::from) {
            _ if issuing["status"] == "True" => (None, None),
            Err(_) => {
                let is_due = is_from_previous_server && self.can_validate;
                (is_due.then_some(SystemTime::UNIX_EPOCH), None)
            }
            Ok(failed_at) => {
                let failures = status["failedIssuanceAttempts"].as_u64().unwrap_or(1);
                let order = self.order(&certificate, 1);
                let early = order.and_then(|order| self.early_retry(order, failures));
                let retries = failures.saturating_sub(1).try_into().unwrap_or(u32::MAX);
                let backoff = CERT_MANAGER_BACKOFF.delay(retries);
                // cert-manager would not retry, since it considers that certificate current.
                let delay = early.or(is_from_previous_server.then_some(backoff));
                let is_blocked = delay.is_some() && !self.can_validate;
                let next_attempt = (!is_blocked).then(|| failed_at + delay.unwrap_or(backoff));
                let error = order.and_then(|order| self.validation_error(order));
                let error = one_line(error.unwrap_or(text(&issuing["message"])));
                let failure = Failure {
                    error,
                    next_attempt,
                };
                (delay.and(next_attempt), Some(failure))
            }
        };
        Managed {
            certificate,
            server: self.server().into(),
            issuance: Issuance {
                is_from_previous_server,
                failure,
            },
            due,
        }
    }

    /// Returns the delay after a failed order, unless the server has rejected the order itself, as
    /// it does at a rate limit.
    fn early_retry(&self, order: &Value, failures: u64) -> Option<Duration> {
        if self.is_from_another_server(order) {
            return retry_delay(1);
        }
        if order["status"]["state"] != "invalid" {
            return None;
        }
        retry_delay(failures)
    }

    /// Returns the Order of the Certificate's current revision plus `offset`.
    fn order(&self, certificate: &Value, offset: u64) -> Option<&Value> {
        let revision = certificate["status"]["revision"].as_u64().unwrap_or(0) + offset;
        let owner = &certificate["metadata"];
        let revision = revision.to_string();
        let orders = self.orders.iter().filter(|order| {
            let annotations = &order["metadata"]["annotations"];
            order["metadata"]["namespace"] == owner["namespace"]
                && annotations["cert-manager.io/certificate-name"] == owner["name"]
                && annotations["cert-manager.io/certificate-revision"] == revision
        });
        orders.max_by_key(|order| text(&order["metadata"]["creationTimestamp"]))
    }

    /// A directory may refer to endpoints on another host, which then has the account too.
    fn is_from_another_server(&self, order: &Value) -> bool {
        let current = [self.server(), text(&self.issuer["status"]["acme"]["uri"])];
        let used = authority(text(&order["status"]["url"]));
        used.is_some() && !current.map(authority).contains(&used)
    }

    fn validation_error(&self, order: &Value) -> Option<&str> {
        let failed = self.challenges.iter().find(|challenge| {
            challenge["metadata"]["ownerReferences"][0]["uid"] == order["metadata"]["uid"]
                && challenge["status"]["state"] == "invalid"
        });
        failed?["status"]["reason"].as_str()
    }
}

fn authority(url: &str) -> Option<String> {
    let uri: Uri = url.parse().ok()?;
    Some(uri.authority()?.as_str().to_lowercase())
}

fn retry_delay(failures: u64) -> Option<Duration> {
    let (_, delay) = RETRY_DELAYS.iter().find(|(limit, _)| failures <= *limit)?;
    Some(*delay)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retries_stay_within_the_limits_of_lets_encrypt() {
        let delays: Vec<Duration> = (1..2000).map_while(retry_delay).collect();
        assert!((5..1152).contains(&delays.len()));
        for between_six_attempts in delays.windows(5) {
            assert!(between_six_attempts.iter().sum::<Duration>().as_secs() > 3600);
        }
    }
}

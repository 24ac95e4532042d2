//! An update through Cloudflare's API: it finds the zone, reads the name's records, and sends the
//! difference as one batch, which is a transaction.
//!
//! Sources: "List Zones", "List DNS Records", "Batch DNS Records" and "Rate limits" in Cloudflare's
//! API documentation.

use std::net::{IpAddr, Ipv4Addr};

use hepto_base::Seconds;
use serde_json::{Value, json};
use zeroize::Zeroizing;

use crate::address::{Ipv4, Target};
use crate::excerpt::excerpt;
use crate::redaction::Redactor;
use crate::request::Request;
use crate::response::{Receipt, Response, explain};
use crate::retry::Failure;
use crate::settings::Settings;

/// The lowest that all plans allow. A new record would get 300 seconds.
const TTL: Seconds = Seconds(60);
/// Exceeding the rate limit blocks all requests of the account for this long.
const BLOCK_TIME: Seconds = Seconds(300);
/// The token has the wrong format, as a Global API Key has.
const INVALID_HEADER: u64 = 6003;
/// Another client has deleted or created the record since it was listed.
const CONFLICTS: [u64; 3] = [81044, 81057, 81058];

type Transport<'a> = &'a mut dyn FnMut(&Request) -> Result<Response, Failure>;

struct Api<'a> {
    url: &'a str,
    token: &'a str,
    redactor: Redactor,
    send: Transport<'a>,
}

/// Makes `target` the only addresses of the name.
pub(crate) fn publish<'a>(
    settings: &'a Settings,
    token: &'a str,
    target: Target,
    send: Transport<'a>,
) -> Result<Receipt, Failure> {
    let url = settings.url.trim_end_matches('/');
    let redactor = Redactor::new(settings, token);
    let mut api = Api {
        url,
        token,
        redactor,
        send,
    };
    let name = &settings.name;
    let ipv4 = match target.ipv4 {
        Some(Ipv4::Address(address)) => Some(address),
        Some(Ipv4::Source) => Some(api.source_address()?),
        None => None,
    };
    let path = format!("/zones/{}/dns_records", api.find_zone(name)?);
    let records = api.list(&format!("{path}?name={name}"), name)?;
    check_usable(&records)?;
    let mut batch = Batch::default();
    batch.add(&records, name, "A", ipv4.map(IpAddr::V4));
    batch.add(&records, name, "AAAA", target.ipv6.map(IpAddr::V6));
    if let Some(body) = batch.body() {
        api.call(&format!("{path}/batch"), Some(body))?;
    }
    Ok(ipv4.map_or(Receipt::Success, Receipt::Address))
}

impl Api<'_> {
    /// The API does not take an address from the request, but its host reports it.
    fn source_address(&mut self) -> Result<Ipv4Addr, Failure> {
        let origin = self.url.split('/').take(3).collect::<Vec<_>>().join("/");
        let response = (self.send)(&Request {
            url: Zeroizing::new(format!("{origin}/cdn-cgi/trace")),
            authorization: None,
            body: None,
            needs_ipv4: true,
        })?;
        let mut lines = response.body.lines();
        let address = lines.find_map(|line| line.strip_prefix("ip=")?.parse().ok());
        address.ok_or_else(|| failure(&response, &Value::Null, &self.redactor))
    }

    /// Returns the ID of the most specific zone that contains the name.
    fn find_zone(&mut self, name: &str) -> Result<String, Failure> {
        let mut zone = name;
        while let Some((_, parent)) = zone.split_once('.') {
            let zones = self.list(&format!("/zones?name={zone}"), zone)?;
            // A zone that has moved to another account is still listed in the previous one.
            let active = zones.iter().find(|zone| zone["status"] == "active");
            if let Some(id) = active
                .or(zones.first())
                .and_then(|zone| zone["id"].as_str())
            {
                return Ok(id.chars().filter(char::is_ascii_alphanumeric).collect());
            }
            zone = parent;
        }
        Err(refused("the token has no zone with this name"))
    }

    /// Returns the listed objects that have exactly this name.
    fn list(&mut self, path: &str, name: &str) -> Result<Vec<Value>, Failure> {
        let Value::Array(mut objects) = self.call(path, None)? else {
            return Err(Failure::unexpected(200, ""));
        };
        objects.retain(|object| object["name"] == name);
        Ok(objects)
    }

    /// Returns the `result` of a successful response.
    fn call(&mut self, path: &str, body: Option<String>) -> Result<Value, Failure> {
        let response = (self.send)(&Request {
            url: Zeroizing::new(format!("{}{path}", self.url)),
            authorization: Some(Zeroizing::new(format!("Bearer {}", self.token))),
            body,
            needs_ipv4: false,
        })?;
        let mut json: Value = serde_json::from_str(&response.body).unwrap_or_default();
        if json["success"] != true {
            return Err(failure(&response, &json, &self.redactor));
        }
        Ok(json["result"].take())
    }
}

/// `json` is the parsed body, or null.
fn failure(response: &Response, json: &Value, redactor: &Redactor) -> Failure {
    let message = json["errors"][0]["message"].as_str();
    let excerpt = excerpt(message.unwrap_or(&response.body), redactor);
    match (response.status, json["errors"][0]["code"].as_u64()) {
        (429, _) => Failure::RateLimited(response.retry_after.or(Some(BLOCK_TIME))),
        (_, Some(INVALID_HEADER)) => Failure::Rejected(explain("not an API token", &excerpt)),
        (status, Some(code)) if CONFLICTS.contains(&code) => Failure::unexpected(status, &excerpt),
        // A token's permissions and address filter can change while the token stays the same.
        (401 | 403, Some(code)) => refused(&format!(
            "{}; the token is invalid, has an address filter, or may not edit this zone's DNS",
            explain(&format!("error {code}"), &excerpt)
        )),
        (400..=499, Some(code)) => refused(&explain(&format!("error {code}"), &excerpt)),
        (status, _) => Failure::unexpected(status, &excerpt),
    }
}

fn refused(reason: &str) -> Failure {
    Failure::Refused(reason.into())
}

/// Changing these is left to a person: turning the proxy off would reveal a home's address.
fn check_usable(records: &[Value]) -> Result<(), Failure> {
    if records.iter().any(|record| record["type"] == "CNAME") {
        Err(refused("the name has a CNAME record; delete it"))
    } else if records.iter().any(|record| record["proxied"] == true) {
        Err(refused("its record is proxied; set it to DNS only"))
    } else {
        Ok(())
    }
}

#[derive(Default)]
struct Batch {
    deletes: Vec<Value>,
    patches: Vec<Value>,
    posts: Vec<Value>,
}

impl Batch {
    /// Adds the changes that leave `address` as the only record of this type.
    fn add(&mut self, records: &[Value], name: &str, kind: &str, address: Option<IpAddr>) {
        let is_current = |record: &Value| {
            let content = record["content"].as_str().unwrap_or_default();
            content.parse().ok() == address
        };
        let mut records: Vec<_> = records
            .iter()
            .filter(|record| record["type"] == kind)
            .collect();
        records.sort_by_key(|record| is_current(record));
        if let Some(content) = address {
            match records.pop() {
                Some(record) if is_current(record) && record["ttl"] == TTL.0 => {}
                // A patch keeps the record's comment and tags.
                Some(record) => {
                    let patch = json!({ "id": record["id"], "content": content, "ttl": TTL });
                    self.patches.push(patch);
                }
                None => self.posts.push(json!({
                    "type": kind, "name": name, "content": content, "ttl": TTL, "proxied": false,
                })),
            }
        }
        let deletes = records.iter().map(|record| json!({ "id": record["id"] }));
        self.deletes.extend(deletes);
    }

    /// Returns `None` if nothing changes.
    fn body(self) -> Option<String> {
        let count = self.deletes.len() + self.patches.len() + self.posts.len();
        let body = json!({ "deletes": self.deletes, "patches": self.patches, "posts": self.posts });
        (count > 0).then(|| body.to_string())
    }
}

#[cfg(test)]
mod tests {
    use hepto_base::Seconds;
    use hepto_tests::{Cloudflare, HttpRequest};

    use super::*;
    use crate::Provider;

    const NAME: &str = "mars.example.org";
    const TOKEN: &str = Cloudflare::TOKEN;
    const SOURCE: Ipv4Addr = Ipv4Addr::new(203, 0, 113, 7);

    fn update(
        server: &mut Cloudflare,
        token: &str,
        ipv6: Option<&str>,
    ) -> Result<Receipt, Failure> {
        let target = Target {
            ipv4: Some(Ipv4::Source),
            ipv6: ipv6.map(|address| address.parse().unwrap()),
        };
        let mut send = |request: &Request| {
            let authorization = request.authorization.iter();
            let headers = authorization.map(|value| ("authorization".into(), value.to_string()));
            let request = HttpRequest {
                method: if request.body.is_some() {
                    "POST"
                } else {
                    "GET"
                }
                .into(),
                target: request.url.replace("https://api.cloudflare.com", ""),
                version: 1,
                headers: headers.collect(),
                body: request.body.clone().unwrap_or_default().into(),
            };
            let (status, body) = server.respond(&request, SOURCE.into());
            let retry_after = None;
            Ok(Response {
                status,
                retry_after,
                body,
            })
        };
        publish(
            &Settings::example(Provider::Cloudflare),
            token,
            target,
            &mut send,
        )
    }

    fn record(kind: &str, content: &str) -> Value {
        json!({ "type": kind, "name": NAME, "content": content, "ttl": 1, "comment": "mine" })
    }

    #[test]
    fn records_are_created_kept_and_removed() {
        let server = &mut Cloudflare::new("example.org");
        let receipt = update(server, TOKEN, Some("2001:db8::1"));
        assert_eq!(receipt, Ok(Receipt::Address(SOURCE)));
        assert_eq!(server.contents(NAME), ["203.0.113.7", "2001:db8::1"]);
        update(server, TOKEN, Some("2001:db8::1")).unwrap();
        assert_eq!(server.batches, 1);
        update(server, TOKEN, None).unwrap();
        assert_eq!(server.contents(NAME), ["203.0.113.7"]);
    }

    #[test]
    fn duplicates_are_deleted_and_everything_else_is_kept() {
        for last in ["192.0.2.2", "203.0.113.7"] {
            let server = &mut Cloudflare::new("example.org");
            server.add(record("TXT", "v=spf1"));
            server.add(record("A", last));
            server.add(record("A", "192.0.2.1"));
            update(server, TOKEN, None).unwrap();
            assert_eq!(server.contents(NAME), ["v=spf1", "203.0.113.7"]);
            assert_eq!(server.records[1]["comment"], "mine");
            assert_eq!(server.records[1]["ttl"], TTL.0);
        }
    }

    #[test]
    fn refusals_name_their_cause_and_change_nothing() {
        let mut proxied = record("A", "192.0.2.1");
        proxied["proxied"] = true.into();
        let other_token = "x".repeat(40);
        for (zone, existing, token, expected) in [
            ("example.org", Some(proxied), TOKEN, "DNS only"),
            (
                "example.org",
                Some(record("CNAME", "a.test")),
                TOKEN,
                "CNAME",
            ),
            ("example.com", None, TOKEN, "no zone"),
            ("example.org", None, &other_token, "error 9109"),
            ("example.org", None, "global-key", "not an API token"),
        ] {
            let server = &mut Cloudflare::new(zone);
            if let Some(record) = existing {
                server.add(record);
            }
            let cause = update(server, token, None).unwrap_err().cause().to_string();
            assert!(
                cause.contains(expected) && !cause.contains(token),
                "{cause}"
            );
            assert_eq!(server.batches, 0);
        }
        let server = &mut Cloudflare::new("example.org");
        server.is_read_only = true;
        let cause = update(server, TOKEN, None).unwrap_err().cause().to_string();
        assert!(cause.contains("may not edit"), "{cause}");
    }

    #[test]
    fn error_message_is_shown_without_the_token() {
        let redactor = Redactor::new(&Settings::example(Provider::Cloudflare), TOKEN);
        for (status, code) in [(400, 1004), (400, INVALID_HEADER), (403, 9109), (500, 1000)] {
            let message = format!("Bearer {TOKEN} is wrong");
            let json = json!({ "errors": [{ "code": code, "message": message }] });
            let response = Response {
                status,
                retry_after: None,
                body: json.to_string(),
            };
            let cause = failure(&response, &json, &redactor).cause().to_string();
            assert!(cause.contains("Bearer [redacted] is wrong"), "{cause}");
        }
    }

    #[test]
    fn rate_limit_delays_for_five_minutes() {
        let server = &mut Cloudflare::new("example.org");
        server.requests = Cloudflare::MAX_REQUESTS - 1;
        let failure = update(server, TOKEN, None).unwrap_err();
        assert_eq!(failure, Failure::RateLimited(Some(Seconds(300))));
    }
}

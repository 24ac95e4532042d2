//! The part of Cloudflare's API that a dynamic DNS client uses, simulated from its documentation.

use std::net::IpAddr;

use serde_json::{Value, json};

use crate::HttpRequest;

const ZONE_ID: &str = "0a1b2c3d";
const AUTHENTICATION_ERROR: Error = Error::new(403, 10000);

struct Error {
    status: u16,
    code: u64,
}

impl Error {
    const fn new(status: u16, code: u64) -> Error {
        Error { status, code }
    }
}

/// An account with one zone.
#[derive(Debug, Default)]
pub struct Cloudflare {
    zone: String,
    next_id: u64,
    /// The zone's records.
    pub records: Vec<Value>,
    /// The token may read the records, but not change them.
    pub is_read_only: bool,
    /// The API requests in the current five minutes.
    pub requests: usize,
    /// The batches that were applied.
    pub batches: usize,
}

impl Cloudflare {
    /// The only valid API token.
    pub const TOKEN: &str = "cloudflare-token-of-the-lab-0123456789ab";
    /// The rate limit for five minutes.
    pub const MAX_REQUESTS: usize = 1200;

    /// Creates an empty zone.
    #[must_use]
    pub fn new(zone: &str) -> Cloudflare {
        Cloudflare {
            zone: zone.into(),
            ..Cloudflare::default()
        }
    }

    /// Adds a record, as its owner would in the dashboard.
    pub fn add(&mut self, mut record: Value) {
        self.next_id += 1;
        record["id"] = self.next_id.to_string().into();
        self.records.push(record);
    }

    /// Returns the contents of a name's records, oldest first.
    #[must_use]
    pub fn contents(&self, name: &str) -> Vec<&str> {
        let records = self.records.iter().filter(|record| record["name"] == name);
        records
            .filter_map(|record| record["content"].as_str())
            .collect()
    }

    /// Returns the status and the body of the response.
    pub fn respond(&mut self, request: &HttpRequest, source: IpAddr) -> (u16, String) {
        if request.target == "/cdn-cgi/trace" {
            return (
                200,
                format!("h=api.cloudflare.com\nip={source}\nwarp=off\n"),
            );
        }
        let (status, body) = match self.call(request) {
            Ok(result) => (
                200,
                json!({ "success": true, "errors": [], "result": result }),
            ),
            Err(Error { status, code }) => {
                let errors = json!([{ "code": code, "message": format!("{request:?}") }]);
                (
                    status,
                    json!({ "success": false, "errors": errors, "result": null }),
                )
            }
        };
        (status, body.to_string())
    }

    fn call(&mut self, request: &HttpRequest) -> Result<Value, Error> {
        let header = request.headers.get("authorization");
        match header.and_then(|header| header.strip_prefix("Bearer ")) {
            Some(Self::TOKEN) => self.requests += 1,
            Some(token) if token.len() == Self::TOKEN.len() => return Err(Error::new(403, 9109)),
            _ => return Err(Error::new(400, 6003)),
        }
        if self.requests > Self::MAX_REQUESTS {
            return Err(Error::new(429, 971));
        }
        let target = request.target.as_str();
        let (path, name) = target.split_once("?name=").unwrap_or((target, ""));
        let named = |objects: &[Value]| {
            objects
                .iter()
                .filter(|record| record["name"] == name)
                .cloned()
                .collect()
        };
        let records = format!("/client/v4/zones/{ZONE_ID}/dns_records");
        match (request.method.as_str(), path.strip_prefix(&records)) {
            ("GET", None) if path == "/client/v4/zones" => Ok(named(&[
                json!({ "id": ZONE_ID, "name": self.zone, "status": "active" }),
            ])),
            ("GET", Some("")) => Ok(named(&self.records)),
            ("POST", Some("/batch")) if self.is_read_only => Err(AUTHENTICATION_ERROR),
            ("POST", Some("/batch")) => {
                let batch =
                    serde_json::from_slice(&request.body).map_err(|_| Error::new(400, 9207))?;
                let before = self.records.clone();
                self.apply(&batch).inspect_err(|_| self.records = before)
            }
            _ => Err(Error::new(404, 7003)),
        }
    }

    fn apply(&mut self, batch: &Value) -> Result<Value, Error> {
        let items = |key: &str| batch[key].as_array().cloned().unwrap_or_default();
        for delete in items("deletes") {
            self.records.remove(self.position(&delete)?);
        }
        for patch in items("patches") {
            let mut record = self.records.remove(self.position(&patch)?);
            for (key, value) in patch.as_object().into_iter().flatten() {
                record[key] = value.clone();
            }
            self.validate(&record)?;
            self.records.push(record);
        }
        for record in items("posts") {
            self.validate(&record)?;
            self.add(record);
        }
        self.batches += 1;
        Ok(json!({}))
    }

    fn position(&self, change: &Value) -> Result<usize, Error> {
        let index = self
            .records
            .iter()
            .position(|record| record["id"] == change["id"]);
        index.ok_or(Error::new(404, 81044))
    }

    fn validate(&self, record: &Value) -> Result<(), Error> {
        let address = record["content"]
            .as_str()
            .and_then(|text| text.parse::<IpAddr>().ok());
        let others = || {
            self.records
                .iter()
                .filter(|other| other["name"] == record["name"])
        };
        let code = if address.is_none_or(|address| address.is_ipv4() != (record["type"] == "A")) {
            9005
        } else if !matches!(record["ttl"].as_u64(), Some(1 | 60..=86_400)) {
            9021
        } else if others().any(|other| other["type"] == "CNAME") {
            81054
        } else if others().any(|other| other["content"] == record["content"]) {
            81058
        } else {
            return Ok(());
        };
        Err(Error::new(400, code))
    }
}

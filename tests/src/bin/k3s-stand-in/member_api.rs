//! etcd's JSON API for listing and promoting members. It listens on the server's loopback address
//! and requires the etcd client certificate.

use std::path::Path;

use serde_json::{Value, json};

use crate::etcd::Etcd;
use crate::http::{Request, Response, response};
use crate::pki::{self, CertificateAuthorities};

/// The port that k3s uses for this API.
pub const PORT: u16 = 2382;
/// Common name of the accepted client certificate.
const CLIENT: &str = "etcd-client";

/// Writes the client certificate and the server CA to the paths that k3s uses.
pub fn write_certificates(data: &Path, cas: &CertificateAuthorities) -> anyhow::Result<()> {
    let dir = data.join("server/tls/etcd");
    let client = cas.client(CLIENT, None)?;
    pki::write(&dir.join("client.crt"), &client.certificate)?;
    pki::write(&dir.join("client.key"), &client.key)?;
    let ca = std::fs::read_to_string(cas.path("server-ca.crt"))?;
    pki::write(&dir.join("server-ca.crt"), &ca)
}

/// Handles a request. As in protobuf's JSON mapping, 64-bit integers are strings and false values
/// are omitted.
pub fn handle(etcd: &Etcd, request: &Request) -> Response {
    let certificate = &request.certificate;
    if !certificate
        .windows(CLIENT.len())
        .any(|bytes| bytes == CLIENT.as_bytes())
    {
        return response(401, "Unauthorized");
    }
    let body = request.json();
    match (request.method.as_str(), request.path.as_str()) {
        ("POST", "/v3/cluster/member/list") => {
            let members = etcd.member_list().into_iter().map(|(_, name, is_learner)| {
                let mut member = json!({ "ID": id(name.as_deref()) });
                if let Some(name) = name {
                    member["name"] = name.into();
                }
                if is_learner {
                    member["isLearner"] = true.into();
                }
                member
            });
            let members: Vec<Value> = members.collect();
            response(200, json!({ "members": members }))
        }
        ("POST", "/v3/cluster/member/promote") => {
            let mut members = etcd.member_list().into_iter();
            let found = members.find(|(_, name, _)| body["ID"] == id(name.as_deref()));
            let Some((node, ..)) = found else {
                return response(404, "etcdserver: member not found");
            };
            match etcd.promote(&node) {
                Ok(()) => {
                    eprintln!("etcd: {node} has a vote");
                    response(200, "{}")
                }
                Err(error) => response(400, error),
            }
        }
        _ => response(404, "Not Found"),
    }
}

/// Derives the member ID from the hexadecimal suffix of the member name.
fn id(name: Option<&str>) -> String {
    let digits = name.and_then(|name| name.rsplit_once('-'));
    let number = digits.and_then(|(_, digits)| u64::from_str_radix(digits, 16).ok());
    number.unwrap_or_default().to_string()
}

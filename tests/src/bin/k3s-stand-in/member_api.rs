//! etcd's JSON API for listing, promoting and removing members. It listens on the server's loopback address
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

/// Handles a request. As in protobuf's JSON mapping, 64-bit integers are strings.
pub fn handle(etcd: &Etcd, request: &Request) -> Response {
    let certificate = &request.certificate;
    if !certificate
        .windows(CLIENT.len())
        .any(|bytes| bytes == CLIENT.as_bytes())
    {
        return response(401, "Unauthorized");
    }
    if !etcd.has_quorum() {
        return response(503, "etcdserver: request timed out");
    }
    let members = etcd.member_list();
    let method = request.path.strip_prefix("/v3/cluster/member/");
    if method == Some("list") {
        let members = members.iter().map(|member| {
            let mut json = member.to_json();
            json["ID"] = member.id().to_string().into();
            json
        });
        return response(200, json!({ "members": members.collect::<Value>() }));
    }
    let id = request.json()["ID"].as_str().and_then(|id| id.parse().ok());
    let member = members.iter().find(|member| Some(member.id()) == id);
    let (result, outcome) = match (method, member) {
        (Some("promote"), Some(member)) => (etcd.promote(&member.node), "has a vote"),
        (Some("remove"), Some(member)) => (etcd.set_removed(&member.node, true), "is removed"),
        _ => return response(404, "Not Found"),
    };
    match result {
        Ok(()) => {
            eprintln!(
                "etcd: {} {outcome}",
                member.map_or("", |member| &member.node)
            );
            response(200, "{}")
        }
        Err(error) => response(400, error),
    }
}

//! The addresses in the status of a LoadBalancer Service.

use std::net::IpAddr;

use hepto_kube::Error;
use hepto_kube::field::{items, text};
use kube::Client;
use serde::Serialize;
use serde_json::{Value, json};

use crate::rest::Object;

/// How kube-proxy treats an address (`IsVIPMode` in its pkg/proxy).
#[derive(Clone, Copy, Serialize)]
pub enum IpMode {
    /// On every node, it forwards the address to the Service's pods.
    #[serde(rename = "VIP")]
    Vip,
    /// It ignores the address.
    Proxy,
}

pub async fn get(client: &Client, service: Object<'_>) -> Result<Vec<IpAddr>, Error> {
    let service = service.require(client).await?;
    let entries = items(&service["status"]["loadBalancer"]["ingress"]).iter();
    let addresses = entries.filter_map(|entry| text(&entry["ip"]).parse().ok());
    Ok(addresses.collect())
}

/// Writes only if the addresses differ.
pub async fn set(
    client: &Client,
    service: Object<'_>,
    addresses: &[IpAddr],
    mode: IpMode,
) -> Result<(), Error> {
    if get(client, service).await? == addresses {
        return Ok(());
    }
    let entry = |ip: &IpAddr| json!({ "ip": ip, "ipMode": mode });
    let entries: Value = addresses.iter().map(entry).collect();
    let patch = json!({ "status": { "loadBalancer": { "ingress": entries } } });
    service.patch(client, "/status", &patch).await.map(drop)
}

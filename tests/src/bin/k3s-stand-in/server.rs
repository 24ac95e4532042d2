//! The server: certificates, the API on port 6443, the administrator's kubeconfig, and a local
//! kubelet.

use std::net::TcpListener;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use rustls::ServerConfig;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::WebPkiClientVerifier;

use crate::api::{Api, Store};
use crate::config::Config;
use crate::control::Control;
use crate::datastore::Datastore;
use crate::etcd::Etcd;
use crate::http::{Request, listen, response};
use crate::pki::{self, CertificateAuthorities};
use crate::{member_api, tokens};

/// Interval at which etcd members exchange their state.
const EXCHANGE_INTERVAL: Duration = Duration::from_millis(500);
/// Interval at which the controllers and the scheduler run.
const RECONCILE_INTERVAL: Duration = Duration::from_millis(200);

/// Starts the server. Returns once the API is available.
pub fn start(config: &Config, control: &Control) -> anyhow::Result<()> {
    let token = config.token("token-file")?;
    let agent_token = config.token("agent-token-file")?;
    let data = &config.data;
    let etcd = Etcd::open(config, &token)?;
    let cas = CertificateAuthorities::open(data)?;
    let tls = Arc::new(tls(config, &cas)?);
    member_api::write_certificates(data, &cas)?;
    let datastore = match etcd {
        Some(etcd) => Store::Etcd(Box::new(etcd)),
        None => {
            let datastore = Datastore::open(data)?;
            tokens::reconcile(data, &token, &agent_token)?;
            Store::Sqlite(datastore)
        }
    };
    let api = Api::open(data, cas, datastore, [token, agent_token])?;
    let api = Arc::new(api);

    // Like Go's listener: dual-stack, or IPv4 only if the kernel has no IPv6.
    let listener = match config.text("bind-address") {
        Some(address) => TcpListener::bind((address, 6443u16)),
        None => {
            TcpListener::bind(("::", 6443u16)).or_else(|_| TcpListener::bind(("0.0.0.0", 6443u16)))
        }
    };
    let listener = listener.context("listen on port 6443")?;
    kubeconfig(config)?;
    let shared_api = api.clone();
    let handler = move |request: &Request| shared_api.handle(request);
    listen(listener, &tls, control, handler);
    if api.etcd().is_some() {
        let listener = TcpListener::bind(("127.0.0.1", member_api::PORT));
        let listener = listener.context("listen for etcd's clients")?;
        let shared_api = api.clone();
        let handler = move |request: &Request| match shared_api.etcd() {
            Some(etcd) => member_api::handle(etcd, request),
            None => response(404, "Not Found"),
        };
        listen(listener, &tls, control, handler);
    }
    let repeat = |interval, job: fn(&Api)| {
        let control = control.clone();
        let api = api.clone();
        std::thread::spawn(move || {
            loop {
                control.wait_while_hung();
                job(&api);
                std::thread::sleep(interval);
            }
        });
    };
    repeat(EXCHANGE_INTERVAL, Api::tick);
    repeat(RECONCILE_INTERVAL, Api::reconcile);
    // The real API server also starts only after the promotion.
    while api.etcd().is_some_and(Etcd::is_learner) {
        std::thread::sleep(EXCHANGE_INTERVAL / 5);
    }
    // As in the real k3s, the local kubelet registers later: READY does not wait for it.
    let config = config.clone();
    let control = control.clone();
    std::thread::spawn(move || {
        if let Err(error) = crate::agent::start(&config, &control) {
            eprintln!("fatal: {error:#}");
            std::process::exit(1);
        }
    });
    Ok(())
}

fn tls(config: &Config, cas: &CertificateAuthorities) -> anyhow::Result<ServerConfig> {
    let mut names = vec!["127.0.0.1", "::1", "localhost", "kubernetes"];
    names.extend(config.list("tls-san"));
    let pair = cas.serving(&names)?;
    let clients = crate::client::roots(&cas.path("client-ca.crt"))?;
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let verifier = WebPkiClientVerifier::builder_with_provider(Arc::new(clients), provider.clone())
        .allow_unauthenticated()
        .build()?;
    let chain = vec![CertificateDer::from_pem_slice(pair.certificate.as_bytes())?];
    let key = PrivateKeyDer::from_pem_slice(pair.key.as_bytes())?;
    Ok(ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()?
        .with_client_cert_verifier(verifier)
        .with_single_cert(chain, key)?)
}

/// Writes the administrator's kubeconfig, with mode 0600.
fn kubeconfig(config: &Config) -> anyhow::Result<()> {
    let tls = config.data.join("server/tls");
    let text = serde_json::json!({
        "apiVersion": "v1",
        "kind": "Config",
        "clusters": [{ "name": "default", "cluster": {
            "server": "https://127.0.0.1:6443", "certificate-authority": tls.join("server-ca.crt") } }],
        "users": [{ "name": "default", "user": {
            "client-certificate": tls.join("client-admin.crt"), "client-key": tls.join("client-admin.key") } }],
        "contexts": [{ "name": "default", "context": { "cluster": "default", "user": "default" } }],
        "current-context": "default",
    });
    pki::write(
        &config.data.join("server/cred/admin.kubeconfig"),
        &text.to_string(),
    )?;
    pki::write(crate::kubectl::KUBECONFIG.as_ref(), &text.to_string())
}

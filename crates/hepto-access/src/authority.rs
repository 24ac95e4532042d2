//! The keys that masters derive from the cluster key: one authenticates the list, and one is their
//! TLS identity.
//!
//! k3s's server CA would not do for TLS: it also signs kubelet certificates, for names and
//! addresses that the agent chooses. A gateway could then pose as a master.

use std::sync::Arc;

use base64::prelude::{BASE64_STANDARD, Engine};
use hepto_config::{ClusterSecret, Config};
use ring::hmac;
use ring::signature::{Ed25519KeyPair, KeyPair};
use rustls::pki_types::PrivateKeyDer;

/// The name in the masters' certificate.
pub const SERVER_NAME: &str = "masters.hepto.internal";
/// The ALPN name of remote commands. Any other connection is HTTP.
pub const COMMAND_PROTOCOL: &[u8] = b"hepto-command/1";
/// The ALPN name of HTTP/2.
pub const HTTP2_PROTOCOL: &[u8] = b"h2";

const BIT_STRING: u8 = 0x03;
const SEQUENCE: u8 = 0x30;
const ED25519: &[u8] = b"\x30\x05\x06\x03\x2b\x65\x70";
const VERSION_AND_SERIAL: &[u8] = b"\xa0\x03\x02\x01\x02\x02\x01\x01";
/// `CN=hepto`, as issuer and subject.
const NAME: &[u8] = b"\x30\x10\x31\x0e\x30\x0c\x06\x03\x55\x04\x03\x0c\x05hepto";
/// From 1970 to 9999, so that no clock matters.
const VALIDITY: &[u8] = b"\x30\x20\x17\x0d700101000000Z\x18\x0f99991231235959Z";
/// The only extension is `subjectAltName`. [`SERVER_NAME`] follows.
const EXTENSIONS: &[u8] = b"\xa3\x25\x30\x23\x30\x21\x06\x03\x55\x1d\x11\x04\x1a\x30\x18\x82\x16";
/// Precedes the seed in the PKCS #8 encoding of an Ed25519 key (RFC 8410 §7).
const PKCS8_PREFIX: &[u8] = b"\x30\x2e\x02\x01\x00\x30\x05\x06\x03\x2b\x65\x70\x04\x22\x04\x20";

/// The secrets of the masters.
pub struct Authority {
    list_key: hmac::Key,
    tls_seed: hmac::Tag,
}

/// Returns a master's keys, and `None` on an agent.
pub fn of_master(config: &Config) -> Option<Authority> {
    match &config.k3s.as_ref()?.secret {
        ClusterSecret::Master(key) => Some(Authority::new(&config.cluster.name, key.expose())),
        ClusterSecret::Agent(_) => None,
    }
}

impl Authority {
    /// Derives the keys.
    pub fn new(cluster: &str, cluster_key: &str) -> Authority {
        let root = hmac::Key::new(hmac::HMAC_SHA256, cluster_key.as_bytes());
        let derive =
            |purpose| hmac::sign(&root, format!("hepto v1 {purpose}\0{cluster}").as_bytes());
        Authority {
            list_key: hmac::Key::new(hmac::HMAC_SHA256, derive("admin-list").as_ref()),
            tls_seed: derive("admin-tls"),
        }
    }

    pub(crate) fn mac(&self, text: &str) -> String {
        BASE64_STANDARD.encode(hmac::sign(&self.list_key, text.as_bytes()))
    }

    pub(crate) fn is_authentic(&self, text: &str, mac: &str) -> bool {
        let mac = BASE64_STANDARD.decode(mac).unwrap_or_default();
        hmac::verify(&self.list_key, text.as_bytes(), &mac).is_ok()
    }

    /// Returns the self-signed certificate in DER. Kubeconfigs pin it, so it must never change.
    pub(crate) fn certificate(&self) -> Vec<u8> {
        let key = Ed25519KeyPair::from_seed_unchecked(self.tls_seed.as_ref())
            .expect("the seed has 32 bytes");
        let bits = |bytes: &[u8]| der(BIT_STRING, &[&[0], bytes]);
        let public_key = der(SEQUENCE, &[ED25519, &bits(key.public_key().as_ref())]);
        let head = [VERSION_AND_SERIAL, ED25519, NAME, VALIDITY, NAME].concat();
        let content = der(
            SEQUENCE,
            &[&head, &public_key, EXTENSIONS, SERVER_NAME.as_bytes()],
        );
        der(
            SEQUENCE,
            &[&content, ED25519, &bits(key.sign(&content).as_ref())],
        )
    }

    pub(crate) fn server_config(&self) -> Result<rustls::ServerConfig, rustls::Error> {
        let key = PrivateKeyDer::Pkcs8([PKCS8_PREFIX, self.tls_seed.as_ref()].concat().into());
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let mut config = rustls::ServerConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&rustls::version::TLS13])?
            .with_no_client_auth()
            .with_single_cert(vec![self.certificate().into()], key)?;
        config.alpn_protocols = vec![
            COMMAND_PROTOCOL.into(),
            HTTP2_PROTOCOL.into(),
            "http/1.1".into(),
        ];
        config.send_tls13_tickets = 0;
        Ok(config)
    }
}

/// Encodes a DER element of the certificate (RFC 5280 §4.1).
fn der(tag: u8, parts: &[&[u8]]) -> Vec<u8> {
    let content = parts.concat();
    let length = u8::try_from(content.len()).expect("the certificate has 248 bytes");
    let long_form: &[u8] = if length < 0x80 { &[] } else { &[0x81] };
    [&[tag], long_form, &[length], &content].concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A change would invalidate every kubeconfig and stored list.
    #[test]
    fn keys_and_certificate_are_stable() {
        let authority = Authority::new("acides", "key");
        let certificate = BASE64_STANDARD.encode(authority.certificate());
        assert_eq!(
            authority.mac(&certificate),
            "+MuKJ68XcDUJLABCpL0kIJRUal1tlJaMYFAzXLAc/s0="
        );
    }
}

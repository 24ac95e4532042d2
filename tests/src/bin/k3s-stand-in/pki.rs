//! The cluster's certificates, at the paths that k3s uses. The CAs are created once. As in k3s, the
//! other certificates are valid for 365 days and are renewed only at startup.

use std::fs;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::Context;
use hepto_base::atomic_file;
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, SanType,
};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::WebPkiClientVerifier;

const VALIDITY: Duration = Duration::from_secs(365 * 86_400);
/// A server renews a certificate that expires within this time.
const RENEWAL_WINDOW: Duration = Duration::from_secs(120 * 86_400);

/// A certificate with its key, both PEM.
pub struct CertifiedKey {
    pub certificate: String,
    pub key: String,
}

/// The server CA and the client CA of a cluster.
pub struct CertificateAuthorities {
    dir: PathBuf,
    server: KeyPair,
    client: KeyPair,
}

impl CertificateAuthorities {
    /// Opens or creates the CAs and the administrator's certificate in `<data>/server/tls`.
    pub fn open(data: &Path) -> anyhow::Result<CertificateAuthorities> {
        let dir = data.join("server/tls");
        let cas = CertificateAuthorities {
            server: load_or_create_ca(&dir, "server-ca")?,
            client: load_or_create_ca(&dir, "client-ca")?,
            dir,
        };
        if cas.check_admin().is_err() {
            let admin = cas.client("system:admin", Some("system:masters"))?;
            write(&cas.path("client-admin.key"), &admin.key)?;
            write(&cas.path("client-admin.crt"), &admin.certificate)?;
        }
        Ok(cas)
    }

    /// Fails if the administrator's certificate is missing, from another CA, or due for renewal.
    fn check_admin(&self) -> anyhow::Result<()> {
        let roots = crate::client::roots(&self.path("client-ca.crt"))?;
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let verifier =
            WebPkiClientVerifier::builder_with_provider(roots.into(), provider).build()?;
        let admin = CertificateDer::from_pem_file(self.path("client-admin.crt"))?;
        let deadline = SystemTime::now().duration_since(UNIX_EPOCH)? + RENEWAL_WINDOW;
        verifier.verify_client_cert(&admin, &[], UnixTime::since_unix_epoch(deadline))?;
        Ok(())
    }

    /// Returns the path of a file in the TLS directory.
    pub fn path(&self, name: &str) -> PathBuf {
        self.dir.join(name)
    }

    /// Issues a client certificate.
    pub fn client(&self, name: &str, group: Option<&str>) -> anyhow::Result<CertifiedKey> {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, name);
        if let Some(group) = group {
            params
                .distinguished_name
                .push(DnType::OrganizationName, group);
        }
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        sign(params, "client-ca", &self.client)
    }

    /// Issues the API server's certificate.
    pub fn serving(&self, names: &[&str]) -> anyhow::Result<CertifiedKey> {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, "k3s");
        for &name in names {
            params.subject_alt_names.push(match name.parse::<IpAddr>() {
                Ok(address) => SanType::IpAddress(address),
                Err(_) => SanType::DnsName(name.try_into()?),
            });
        }
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        sign(params, "server-ca", &self.server)
    }
}

fn sign(mut params: CertificateParams, ca: &str, key: &KeyPair) -> anyhow::Result<CertifiedKey> {
    params.key_usages = vec![
        KeyUsagePurpose::DigitalSignature,
        KeyUsagePurpose::KeyEncipherment,
    ];
    let now = SystemTime::now().duration_since(UNIX_EPOCH)?;
    params.not_after = rcgen::date_time_ymd(1970, 1, 1) + now + VALIDITY;
    let leaf_key = KeyPair::generate()?;
    let signed = params.signed_by(&leaf_key, &Issuer::new(ca_params(ca), key))?;
    Ok(CertifiedKey {
        certificate: signed.pem(),
        key: leaf_key.serialize_pem(),
    })
}

fn load_or_create_ca(dir: &Path, name: &str) -> anyhow::Result<KeyPair> {
    let path = dir.join(format!("{name}.key"));
    if let Ok(text) = fs::read_to_string(&path) {
        return KeyPair::from_pem(&text).with_context(|| format!("read {}", path.display()));
    }
    let key = KeyPair::generate()?;
    let certificate = ca_params(name).self_signed(&key)?;
    // The key comes last: its presence means that the CA is complete.
    write(&path.with_extension("crt"), &certificate.pem())?;
    write(&path, &key.serialize_pem())?;
    Ok(key)
}

/// Derives a CA's parameters from its name, so that only its key has to be stored.
fn ca_params(name: &str) -> CertificateParams {
    let mut params = CertificateParams::default();
    params
        .distinguished_name
        .push(DnType::CommonName, format!("k3s-{name}"));
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.key_usages = vec![
        KeyUsagePurpose::KeyCertSign,
        KeyUsagePurpose::DigitalSignature,
    ];
    params
}

/// Atomically writes a file with mode 0600, and creates its directory.
pub fn write(path: &Path, text: &str) -> anyhow::Result<()> {
    fs::create_dir_all(atomic_file::folder(path))
        .and_then(|()| atomic_file::write(path, 0o600, text.as_bytes()))
        .with_context(|| format!("write {}", path.display()))
}

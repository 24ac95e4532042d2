//! The certificate authorities that HTTPS clients trust.

use std::path::{Path, PathBuf};
use std::{env, fs, io};

use hepto_diagnostic::{Diagnostic, Text, diagnostic, text};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use ureq::tls::{Certificate, RootCerts};

/// Locations of the system CA bundle on common distributions, in search order.
pub const SYSTEM_CA_BUNDLES: [&str; 4] = [
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/ca-bundle.pem",
    "/etc/ssl/cert.pem",
];

/// Loads the first available of `ca_file`, `SSL_CERT_FILE`, the system bundle, and the Mozilla
/// roots built into this binary.
///
/// # Errors
/// Fails if `ca_file` or `SSL_CERT_FILE` cannot be read or holds no certificate.
pub fn trusted_roots(ca_file: Option<&Path>) -> Result<RootCerts, Diagnostic> {
    let from_env = env::var_os("SSL_CERT_FILE").map(PathBuf::from);
    let from_env = from_env.filter(|path| !path.as_os_str().is_empty());
    if let Some(path) = ca_file.or(from_env.as_deref()) {
        let reason = match certificates(path) {
            Ok(found) if !found.is_empty() => return Ok(found.into()),
            Ok(_) => text!(k3s_ca_file_empty),
            Err(error) => Text::verbatim(error),
        };
        return Err(diagnostic!(E_K3S_CA::bundle, path = path.display(), reason));
    }
    let system = SYSTEM_CA_BUNDLES
        .iter()
        .filter_map(|path| certificates(Path::new(path)).ok())
        .find(|found| !found.is_empty());
    Ok(system.map_or(RootCerts::WebPki, RootCerts::from))
}

fn certificates(path: &Path) -> io::Result<Vec<Certificate<'static>>> {
    CertificateDer::pem_slice_iter(&fs::read(path)?)
        .map(|der| Ok(Certificate::from_der(&der.map_err(io::Error::other)?).to_owned()))
        .collect()
}

//! Certificates with a chosen expiry, so that no test has to change the clock.

use std::fs;
use std::path::Path;
use std::time::{SystemTime, UNIX_EPOCH};

use rcgen::{CertificateParams, KeyPair};

/// Writes a self-signed certificate that expires at `not_after`.
///
/// # Panics
/// If the file cannot be written.
pub fn write_certificate(path: &Path, not_after: SystemTime) {
    let since_epoch = not_after.duration_since(UNIX_EPOCH).expect("after 1970");
    let mut params = CertificateParams::default();
    params.not_after = rcgen::date_time_ymd(1970, 1, 1) + since_epoch;
    let key = KeyPair::generate().expect("a key");
    let certificate = params.self_signed(&key).expect("a certificate");
    fs::create_dir_all(path.parent().expect("a parent")).expect("the directory");
    fs::write(path, certificate.pem()).expect("the certificate file");
}

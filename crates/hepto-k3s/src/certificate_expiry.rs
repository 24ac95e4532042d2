//! Expiry of k3s's certificates.
//!
//! k3s issues leaf certificates for 365 days and renews them only at startup. A server renews those
//! within 120 days of expiry (90 in older releases; `CertificateRenewDays` in its
//! pkg/daemons/config). An agent requests all of its certificates again. The CAs last ten years and
//! are never renewed. The certificate on port 6443 is not listed here, because k3s renews it while
//! running. `scheduled_restart/certificate_renewal.rs` decides when to renew.

use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use hepto_diagnostic::{Diagnostic, diagnostic};
use hepto_kube::x509;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;

use crate::Role;
use crate::paths::{DATA_DIR, host_path};

/// 24 hours, the unit of certificate lifetimes.
pub const DAY: Duration = Duration::from_secs(86_400);
/// With less validity left, automatic renewal is overdue and `status` reports it.
const LEAF_WARNING: Duration = DAY.saturating_mul(60);
/// Warning threshold for a CA, which an administrator has to rotate.
const CA_WARNING: Duration = DAY.saturating_mul(180);

// Listed by name, relative to the data directory: a file left by another role or release is never
// renewed, and must not count.
const AGENT_LEAVES: &[&str] = &[
    "agent/client-k3s-controller.crt",
    "agent/client-kube-proxy.crt",
    "agent/client-kubelet.crt",
    "agent/serving-kubelet.crt",
];
const SERVER_LEAVES: &[&str] = &[
    "server/tls/client-admin.crt",
    "server/tls/client-auth-proxy.crt",
    "server/tls/client-controller.crt",
    "server/tls/client-k3s-cloud-controller.crt",
    "server/tls/client-kube-apiserver.crt",
    "server/tls/client-scheduler.crt",
    "server/tls/client-supervisor.crt",
    "server/tls/etcd/client.crt",
    "server/tls/etcd/peer-server-client.crt",
    "server/tls/etcd/server-client.crt",
    "server/tls/kube-controller-manager/kube-controller-manager.crt",
    "server/tls/kube-scheduler/kube-scheduler.crt",
    "server/tls/serving-kube-apiserver.crt",
];
const AGENT_CAS: &[&str] = &["agent/client-ca.crt", "agent/server-ca.crt"];
const SERVER_CAS: &[&str] = &[
    "server/tls/client-ca.crt",
    "server/tls/etcd/peer-ca.crt",
    "server/tls/etcd/server-ca.crt",
    "server/tls/request-header-ca.crt",
    "server/tls/server-ca.crt",
];

/// A certificate and the end of its validity.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Expiry {
    /// Host path of the PEM file.
    pub file: PathBuf,
    /// End of the validity period.
    pub not_after: SystemTime,
}

impl Expiry {
    /// Reads the first certificate of a PEM file; the others are its chain. `None` if the file is
    /// missing or malformed.
    pub fn read(file: &Path) -> Option<Expiry> {
        let der = CertificateDer::from_pem_file(file).ok()?;
        Some(Expiry {
            file: file.to_owned(),
            not_after: x509::validity(&der)?.end,
        })
    }

    /// Returns the remaining validity, or zero once it has expired.
    pub fn remaining(&self, now: SystemTime) -> Duration {
        self.not_after.duration_since(now).unwrap_or_default()
    }

    /// The date of the expiry in UTC, such as `2027-12-25`.
    pub fn date(&self) -> String {
        date(self.not_after)
    }
}

/// The date in UTC, such as `2027-12-25`.
pub fn date(time: SystemTime) -> String {
    let mut text = humantime::format_rfc3339_seconds(time).to_string();
    text.truncate("2027-12-25".len());
    text
}

/// The certificates of a node that expire first.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Certificates {
    /// Earliest among the certificates that a k3s restart renews.
    pub leaf: Option<Expiry>,
    /// Earliest among the CAs.
    pub ca: Option<Expiry>,
}

impl Certificates {
    /// Reads the certificates of the node in `<storage>/<node>`.
    pub fn read(directory: &Path, role: Role) -> Certificates {
        let data = host_path(directory, DATA_DIR);
        let earliest = |agent: &[&str], server: &[&str]| {
            let server = if role == Role::Server { server } else { &[] };
            let files = server.iter().chain(agent).map(|name| data.join(name));
            files
                .filter_map(|file| Expiry::read(&file))
                .min_by_key(|expiry| expiry.not_after)
        };
        Certificates {
            leaf: earliest(AGENT_LEAVES, SERVER_LEAVES),
            ca: earliest(AGENT_CAS, SERVER_CAS),
        }
    }

    /// Whether any has expired.
    pub(crate) fn any_expired(&self, now: SystemTime) -> bool {
        let mut both = self.leaf.iter().chain(&self.ca);
        both.any(|expiry| expiry.remaining(now).is_zero())
    }

    /// Returns the expiry diagnostics for `status`.
    pub(crate) fn diagnostics(&self, now: SystemTime) -> Vec<Diagnostic> {
        let leaf = self
            .leaf
            .as_ref()
            .and_then(|leaf| leaf_diagnostic(leaf, now));
        let ca = self.ca.as_ref().and_then(|ca| ca_diagnostic(ca, now));
        leaf.into_iter().chain(ca).collect()
    }
}

fn leaf_diagnostic(leaf: &Expiry, now: SystemTime) -> Option<Diagnostic> {
    let file = leaf.file.display();
    let date = leaf.date();
    let remaining = leaf.remaining(now);
    if remaining.is_zero() {
        return Some(diagnostic!(W_K3S_CERT_EXPIRED, file, date));
    }
    (remaining < LEAF_WARNING).then(|| diagnostic!(W_K3S_CERT, file, date))
}

fn ca_diagnostic(ca: &Expiry, now: SystemTime) -> Option<Diagnostic> {
    let file = ca.file.display();
    let date = ca.date();
    let remaining = ca.remaining(now);
    if remaining.is_zero() {
        return Some(diagnostic!(E_K3S_CA_EXPIRED, file, date));
    }
    (remaining < CA_WARNING).then(|| diagnostic!(W_K3S_CA, file, date))
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::time::UNIX_EPOCH;

    use hepto_tests::write_certificate;

    use hepto_diagnostic::Code;

    use super::*;

    fn day(number: u32) -> SystemTime {
        UNIX_EPOCH + DAY * number
    }

    #[test]
    fn reads_both_time_formats_and_ignores_the_chain() {
        let directory = tempfile::tempdir().unwrap();
        let [near, far] = ["near.crt", "far.crt"].map(|name| directory.path().join(name));
        write_certificate(&near, day(21_000));
        write_certificate(&far, day(30_000));
        assert_eq!(Expiry::read(&near).unwrap().date(), "2027-07-01");
        assert_eq!(Expiry::read(&far).unwrap().date(), "2052-02-20");
        let chain = [&far, &near].map(|file| fs::read_to_string(file).unwrap());
        fs::write(&far, chain.concat()).unwrap();
        assert_eq!(Expiry::read(&far).unwrap().not_after, day(30_000));
    }

    #[test]
    fn malformed_file_has_no_expiry() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("broken.crt");
        assert_eq!(Expiry::read(&file), None);
        let not_x509 = "-----BEGIN CERTIFICATE-----\nMAMCAQE=\n-----END CERTIFICATE-----\n";
        for content in ["", "\0\0\0", not_x509] {
            fs::write(&file, content).unwrap();
            assert_eq!(Expiry::read(&file), None, "{content:?}");
        }
    }

    #[test]
    fn earliest_expiry_counts_only_files_of_the_role() {
        let directory = tempfile::tempdir().unwrap();
        let data = host_path(directory.path(), DATA_DIR);
        for (name, expires) in [
            ("agent/client-kubelet.crt", 21_005),
            ("agent/serving-kubelet.crt", 21_004),
            ("agent/server-ca.crt", 24_002),
            ("server/tls/etcd/client.crt", 21_003),
            ("server/tls/etcd/peer-ca.crt", 24_001),
            // Written by older releases only.
            ("server/tls/client-kube-proxy.crt", 20_000),
        ] {
            write_certificate(&data.join(name), day(expires));
        }
        let earliest = |role| {
            let Certificates { leaf, ca } = Certificates::read(directory.path(), role);
            [leaf, ca].map(|expiry| expiry.unwrap().not_after)
        };
        assert_eq!(earliest(Role::Agent), [day(21_004), day(24_002)]);
        assert_eq!(earliest(Role::Server), [day(21_003), day(24_001)]);
    }

    #[test]
    fn diagnostics_follow_the_remaining_time() {
        let expiry = |number| {
            Some(Expiry {
                file: "a.crt".into(),
                not_after: day(number),
            })
        };
        let certificates = Certificates {
            leaf: expiry(365),
            ca: expiry(3650),
        };
        let codes = |today| -> Vec<Code> {
            let diagnostics = certificates.diagnostics(day(today));
            diagnostics.iter().map(Diagnostic::code).collect()
        };
        assert!(codes(305).is_empty());
        assert_eq!(codes(306), [Code::W_K3S_CERT]);
        assert_eq!(codes(365), [Code::W_K3S_CERT_EXPIRED]);
        assert_eq!(codes(3470), [Code::W_K3S_CERT_EXPIRED]);
        assert_eq!(codes(3471), [Code::W_K3S_CERT_EXPIRED, Code::W_K3S_CA]);
        assert_eq!(
            codes(3650),
            [Code::W_K3S_CERT_EXPIRED, Code::E_K3S_CA_EXPIRED]
        );
    }
}

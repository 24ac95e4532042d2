//! Damaged certificates, keys and kubeconfigs. CAs and other cluster secrets come back from the
//! datastore (`ReconcileBootstrapData` in k3s's pkg/cluster), and the rest is issued again.

use std::fs::FileType;
use std::path::Path;

use super::files::{
    content_matches, entries, is_damaged_text, is_invalid_json, log_damage, rename,
};
use crate::Error;

/// The directories with certificates and keys, relative to the data directory.
const CREDENTIAL_DIRS: [&str; 7] = [
    "agent",
    "server/cred",
    "server/tls",
    "server/tls/etcd",
    "server/tls/kube-controller-manager",
    "server/tls/kube-scheduler",
    "server/tls/temporary-certs",
];
/// A component's self-signed certificate. The component exits if only its key is missing.
const LOOPBACK_CERTIFICATE: &str = "apiserver-loopback-client__.crt";

/// A server writes each kubeconfig only when it issues the matching client certificate
/// (`genClientCerts` in k3s's pkg/daemons/control/deps).
const KUBECONFIGS: [(&str, &str); 6] = [
    ("admin", "client-admin"),
    ("api-server", "client-kube-apiserver"),
    ("cloud-controller", "client-k3s-cloud-controller"),
    ("controller", "client-controller"),
    ("scheduler", "client-scheduler"),
    ("supervisor", "client-supervisor"),
];

/// Makes the next k3s recreate the damaged files in its data directory. k3s must not be running.
pub fn run(data: &Path) -> Result<(), Error> {
    for directory in CREDENTIAL_DIRS {
        for file in entries(&data.join(directory), FileType::is_file) {
            if is_damaged(&file) {
                log_damage(&file);
                rename(&file, ".damaged")?;
            }
        }
        let loopback = data.join(directory).join(LOOPBACK_CERTIFICATE);
        if loopback.exists() && !loopback.with_extension("key").exists() {
            rename(&loopback, ".damaged")?;
        }
    }
    for (name, certificate) in KUBECONFIGS {
        let kubeconfig = data.join(format!("server/cred/{name}.kubeconfig"));
        let certificate = data.join(format!("server/tls/{certificate}.crt"));
        let is_lost = !kubeconfig.exists() || content_matches(&kubeconfig, is_damaged_text);
        if is_lost && certificate.exists() {
            log_damage(&kubeconfig);
            rename(&certificate, ".damaged")?;
        }
    }
    Ok(())
}

fn is_damaged(file: &Path) -> bool {
    let name = file.file_name().unwrap_or_default().to_string_lossy();
    let check = match &*name {
        // The cached certificate of port 6443.
        "dynamic-cert.json" => is_invalid_json,
        "encryption-config.json" | "encryption-state.json" | "ipsec.psk" => is_damaged_text,
        _ if name.ends_with(".crt") || name.ends_with(".key") => is_damaged_pem,
        _ => return false,
    };
    content_matches(file, check)
}

/// Whether the file has zeros or ends within a PEM block. Other formats are the administrator's
/// files.
fn is_damaged_pem(content: &[u8]) -> bool {
    // The BEGIN and END lines each have two runs of dashes.
    let runs = content
        .windows(5)
        .filter(|window| window == b"-----")
        .count();
    let is_pem = matches!(content.first(), None | Some(0 | b'-'));
    is_pem && (content.contains(&0) || runs == 0 || runs % 4 != 0)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::repair::files::directory_with;

    const PEM: &str = "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----";
    const JSON: &str = r#"{"metadata":{},"data":{"tls.crt":"AAAA"}}"#;

    /// Repairs a data directory with these files, twice. Returns whether the first file is kept.
    fn keeps_first(files: &[(&str, &str)]) -> bool {
        let data = directory_with(files);
        run(data.path()).unwrap();
        run(data.path()).unwrap();
        data.path().join(files[0].0).exists()
    }

    #[test]
    fn file_that_is_cut_at_any_byte_is_moved_aside() {
        for (name, content) in [
            ("server/tls/dynamic-cert.json", JSON),
            ("server/tls/etcd/client.crt", PEM),
            ("agent/serving-kubelet.key", PEM),
        ] {
            assert!(keeps_first(&[(name, content)]), "{name}");
            for length in 0..content.len() {
                let truncated = &content[..length];
                let with_hole = format!("{truncated}\0{}", &content[length + 1..]);
                assert!(!keeps_first(&[(name, &with_hole)]), "{truncated}");
                let zero_filled = format!("{truncated:\0<100}");
                assert!(!keeps_first(&[(name, truncated)]), "{truncated}");
                assert!(!keeps_first(&[(name, &zero_filled)]), "{truncated}");
            }
        }
    }

    #[test]
    fn markers_volumes_and_other_formats_are_kept() {
        for file in [
            ("server/tls/dynamic-cert-regenerate", ""),
            ("server/tls/root-ca.key", "0\u{2}\0DER"),
            ("server/cred/encryption-state.json", "start-0123"),
            ("storage/pvc-1/site.key", ""),
        ] {
            assert!(keeps_first(&[file]), "{file:?}");
        }
    }

    #[test]
    fn loopback_certificate_needs_its_key() {
        let certificate = (
            "server/tls/temporary-certs/apiserver-loopback-client__.crt",
            PEM,
        );
        let key = "server/tls/temporary-certs/apiserver-loopback-client__.key";
        assert!(keeps_first(&[certificate, (key, PEM)]));
        assert!(!keeps_first(&[certificate, (key, "")]));
        assert!(!keeps_first(&[certificate]));
    }

    #[test]
    fn lost_kubeconfig_forces_a_new_certificate() {
        let certificate = ("server/tls/client-kube-apiserver.crt", PEM);
        let kubeconfig = "server/cred/api-server.kubeconfig";
        assert!(keeps_first(&[certificate, (kubeconfig, "apiVersion: v1")]));
        assert!(!keeps_first(&[certificate, (kubeconfig, "")]));
        assert!(!keeps_first(&[certificate, (kubeconfig, "api\0\0: v1")]));
        assert!(!keeps_first(&[certificate]));
    }
}

//! The Kubernetes version of a k3s, and the features that depend on it.

/// The Kubernetes version in a k3s: 1.`minor`.`patch`. It displays without the patch level.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, derive_more::Display)]
#[display("1.{minor}")]
pub struct KubernetesVersion {
    minor: u32,
    patch: u32,
}

impl KubernetesVersion {
    /// Assumed if the version cannot be detected. Newer than all known versions.
    pub const UNKNOWN: KubernetesVersion = KubernetesVersion {
        minor: u32::MAX,
        patch: 0,
    };

    /// Parses the first version in a text, such as `v1.36.2+k3s1`.
    pub fn parse(text: &str) -> Option<KubernetesVersion> {
        text.split_whitespace().find_map(|word| {
            let (minor, rest) = word.strip_prefix("v1.")?.split_once('.')?;
            let patch = rest.split(|c: char| !c.is_ascii_digit()).next()?;
            Some(KubernetesVersion {
                minor: minor.parse().ok()?,
                patch: patch.parse().ok()?,
            })
        })
    }

    /// Returns the minor version, unless it is unknown.
    pub fn minor(self) -> Option<u32> {
        (self != KubernetesVersion::UNKNOWN).then_some(self.minor)
    }

    /// Returns whether the kubelet contacts the registry for a local image that it may have pulled
    /// with other credentials (`KubeletEnsureSecretPulledImages`). An older one rejects the setting.
    pub fn verifies_pull_credentials(self) -> bool {
        self.minor() >= Some(35)
    }

    /// Returns whether the kubelet exits on cgroup v1 by default.
    pub fn refuses_cgroup_v1(self) -> bool {
        self.minor >= 35
    }

    /// Returns whether the feature gates `APIServerIdentity` and
    /// `UnknownVersionInteroperabilityProxy` can be disabled. An API server exits on a locked or
    /// removed gate, so check pkg/features/kube_features.go before adding a version.
    pub fn has_optional_peer_leases(self) -> bool {
        (28..=37).contains(&self.minor)
    }

    /// Returns whether k3s's containerd configuration imports a drop-in directory: since v1.36, and
    /// in older minor versions since their March 2026 releases.
    pub fn imports_containerd_drop_ins(self) -> bool {
        let first = match self.minor {
            36.. => 0,
            35 => 3,
            34 => 6,
            33 => 10,
            32 => 14,
            _ => return false,
        };
        self.patch >= first
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn version(minor: u32, patch: u32) -> Option<KubernetesVersion> {
        Some(KubernetesVersion { minor, patch })
    }

    #[test]
    fn parses_version_from_output_and_name() {
        let stdout = "k3s version v1.36.2+k3s1 (6ba341e3)\ngo version go1.26.4\n";
        assert_eq!(KubernetesVersion::parse(stdout), version(36, 2));
        assert_eq!(
            KubernetesVersion::parse("k3s v1.34.0-rc1+k3s1"),
            version(34, 0)
        );
        for other in ["", "/usr/local/bin/k3s", "the embedded k3s", "v1.x.2+k3s1"] {
            assert_eq!(KubernetesVersion::parse(other), None, "{other}");
        }
    }

    #[test]
    fn containerd_drop_ins_are_imported_since_march_2026() {
        let imports = |text| {
            KubernetesVersion::parse(text)
                .unwrap()
                .imports_containerd_drop_ins()
        };
        for newer in [
            "v1.36.0+k3s1",
            "v1.35.3+k3s1",
            "v1.34.6+k3s1",
            "v1.33.10+k3s1",
        ] {
            assert!(imports(newer), "{newer}");
        }
        for older in [
            "v1.35.2+k3s1",
            "v1.34.5+k3s1",
            "v1.33.4+k3s1",
            "v1.31.6+k3s1",
        ] {
            assert!(!imports(older), "{older}");
        }
    }
}

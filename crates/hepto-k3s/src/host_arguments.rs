//! Version-dependent k3s arguments that work around features the host lacks.

use hepto_diagnostic::{diagnostic, log};
use hepto_sandbox as sandbox;

use super::argument::{Arguments, timers};
use super::version::KubernetesVersion;

/// Host features that affect k3s's configuration.
#[derive(Debug, Clone, Copy)]
pub struct Host {
    /// The host uses cgroup v1.
    pub cgroup_v1: bool,
    /// This process may lower the OOM scores of containers.
    pub can_lower_oom_score: bool,
}

impl Host {
    /// Detects the features of this host.
    pub fn detect() -> Host {
        Host {
            cgroup_v1: sandbox::has_cgroup_v1(),
            can_lower_oom_score: sandbox::can_lower_oom_score(),
        }
    }

    /// Returns the arguments adapted to this host and k3s version.
    pub fn arguments(self, base: &Arguments, kubernetes: KubernetesVersion) -> Arguments {
        let mut arguments = base.clone();
        if self.cgroup_v1 && kubernetes.refuses_cgroup_v1() {
            arguments.kubelet.push("fail-cgroupv1=false".into());
        }
        arguments
            .extra
            .extend(timers::idle_arguments(base, kubernetes));
        arguments
    }

    /// Logs a warning for each workaround in use.
    pub fn warn(self, kubernetes: KubernetesVersion) {
        if self.cgroup_v1 && kubernetes.refuses_cgroup_v1() {
            log!(WARN, diagnostic!(W_K3S_CGROUP_V1));
        }
        if !self.can_lower_oom_score {
            log!(WARN, diagnostic!(W_K3S_RANK::capability));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::argument::render;

    #[test]
    fn cgroup_v1_override_depends_on_version() {
        let base = Arguments::new(crate::Role::Agent, "sleepy".parse().unwrap());
        let has_override = |cgroup_v1, version| {
            let version = KubernetesVersion::parse(version).expect("a version");
            let host = Host {
                cgroup_v1,
                can_lower_oom_score: true,
            };
            render(&host.arguments(&base, version)).contains("\"fail-cgroupv1=false\"")
        };
        assert!(has_override(true, "v1.36.2+k3s1"));
        assert!(has_override(true, "v1.35.0+k3s1"));
        assert!(
            !has_override(true, "v1.34.2+k3s1"),
            "it may not know the argument"
        );
        assert!(!has_override(false, "v1.36.2+k3s1"));
    }
}

//! The Helm charts that `ingress enable` installs, and their versions.

use hepto_diagnostic::{Diagnostic, diagnostic};
use hepto_k3s_settings::pins;

use super::object_names::{CERT_MANAGER, TRAEFIK};
use super::setup::Settings;

/// A Helm chart that hepto-node installs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, serde::Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Chart {
    /// The ingress controller.
    Traefik,
    /// The ACME client.
    CertManager,
}

impl Chart {
    /// Returns the charts that `settings` installs.
    pub(crate) fn managed(settings: &Settings) -> impl Iterator<Item = Chart> + use<> {
        let traefik = settings.manages_traefik().then_some(Chart::Traefik);
        let cert_manager = settings.manages_cert_manager();
        traefik
            .into_iter()
            .chain(cert_manager.then_some(Chart::CertManager))
    }

    /// Returns its name in its repository.
    pub fn name(self) -> &'static str {
        match self {
            Chart::Traefik => "traefik",
            Chart::CertManager => "cert-manager",
        }
    }

    /// Returns the name of its HelmChart, its HelmChartConfig and its Helm release.
    pub(crate) const fn release(self) -> &'static str {
        match self {
            Chart::Traefik => TRAEFIK,
            Chart::CertManager => CERT_MANAGER,
        }
    }

    /// Returns the version that is installed unless an administrator chooses another.
    pub fn default_version(self) -> &'static str {
        pins::get(match self {
            Chart::Traefik => "TRAEFIK_CHART",
            Chart::CertManager => "CERT_MANAGER_CHART",
        })
    }

    /// Returns the image tag that replaces the one in the default version of the chart.
    pub(crate) fn default_image_tag(self) -> Option<&'static str> {
        (self == Chart::Traefik).then(|| pins::get("TRAEFIK_IMAGE"))
    }

    /// Returns the version that `settings` installs.
    pub(crate) fn version(self, settings: &Settings) -> &str {
        let chosen = settings.chart_versions.get(self.name());
        chosen.map_or(self.default_version(), String::as_str)
    }

    /// Parses the value of the chart's option, and spells it as its repository does. Returns `None`
    /// for `default`.
    ///
    /// # Errors
    /// `E-INGRESS-OPTION` unless it is an exact version that accepts hepto-node's values.
    pub fn parse_version(self, version: &str) -> Result<Option<String>, Diagnostic> {
        let (prefix, minimum) = match self {
            Chart::Traefik => ("", "40.0.0"),
            Chart::CertManager => ("v", "v1.15.0"),
        };
        if version == "default" {
            return Ok(None);
        }
        if precedence(version) < precedence(minimum) {
            let chart = self.name();
            let example = self.default_version();
            return Err(diagnostic!(
                E_INGRESS_OPTION::chart_version,
                chart,
                version,
                minimum,
                example
            ));
        }
        Ok(Some(format!("{prefix}{}", version.trim_start_matches('v'))))
    }
}

/// Returns whether both are versions, and the first is the older one.
pub(crate) fn is_older(version: &str, other: &str) -> bool {
    precedence(version).is_some_and(|version| Some(version) < precedence(other))
}

/// Returns the sort key of `[v]MAJOR.MINOR.PATCH[-PRERELEASE]`. Prereleases of one version are equal.
pub(crate) fn precedence(version: &str) -> Option<([u32; 3], bool)> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b".-".contains(&byte);
    if !version.bytes().all(is_allowed) || version.ends_with('-') {
        return None;
    }
    let mut parts = version.strip_prefix('v').unwrap_or(version).split('-');
    let numbers = parts.next()?.split('.').map(|number| number.parse().ok());
    let numbers: Vec<u32> = numbers.collect::<Option<_>>()?;
    Some((numbers.try_into().ok()?, parts.next().is_none()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_compare_by_number() {
        for pair in ["v3.7.9", "3.7.16", "v3.10.0-rc.1", "v3.10.0"].windows(2) {
            assert!(is_older(pair[0], pair[1]) && !is_older(pair[1], pair[0]));
        }
        assert!(!is_older("3.7.9", "v3.7.9") && !is_older("latest", "v3.7.9"));
    }

    #[test]
    fn only_exact_chart_versions_are_accepted() {
        for chart in [Chart::Traefik, Chart::CertManager] {
            let pin = chart.default_version();
            let bare = pin.trim_start_matches('v');
            for version in [bare, &format!("v{bare}")] {
                assert_eq!(chart.parse_version(version), Ok(Some(pin.into())));
            }
        }
        for version in [
            "",
            "latest",
            "41",
            "41.x.0",
            "^41.0.0",
            "41.0.0-a b",
            "3.7.16",
        ] {
            assert!(Chart::Traefik.parse_version(version).is_err(), "{version}");
        }
    }
}

//! Applies the options of `ingress enable` to the stored setup.

use hepto_ddns::{Families, Provider};
use hepto_diagnostic::{Diagnostic, diagnostic};

use crate::model::chart::Chart;
use crate::model::setup::{Dns, Setup, Token};

/// The validated options. `None` keeps the stored value.
#[derive(Debug, Default)]
#[allow(missing_docs, reason = "each field replaces the setting of its name")]
pub struct SetupChange {
    pub names: Option<Vec<String>>,
    pub email: Option<String>,
    pub dns: Option<Option<Dns>>,
    pub families: Option<Vec<String>>,
    pub combine_addresses: Option<bool>,
    pub token: Option<Token>,
    pub acme_server: Option<Server>,
    pub chart_repo: Option<Server>,
    /// The charts whose option was given. `None` selects the default version.
    pub chart_versions: Vec<(Chart, Option<String>)>,
    pub ingress_class: Option<String>,
}

/// An ACME server or a Helm repository.
#[derive(Debug, Clone)]
pub struct Server {
    /// `None` for the default server.
    pub url: Option<String>,
    /// The CA bundle (PEM).
    pub ca: Option<String>,
}

impl SetupChange {
    /// Returns `setup` with these options.
    ///
    /// # Errors
    /// `E-INGRESS-OPTION` if the names, the provider and the token do not fit together, and
    /// `E-DDNS-SETTING` if the provider does not support an option.
    pub fn apply(&self, mut setup: Setup) -> Result<Setup, Diagnostic> {
        let settings = &mut setup.settings;
        if let Some(names) = &self.names {
            settings.names.clone_from(names);
        }
        settings.dns = self.apply_dns(settings.dns.take())?;
        if let Some(token) = &self.token {
            setup.token = token.clone();
        }
        if let Some(Server { url, ca }) = self.acme_server.clone() {
            settings.acme.server = url;
            settings.acme.ca = ca;
        }
        if let Some(Server { url, ca }) = self.chart_repo.clone() {
            settings.chart_repo = url;
            settings.chart_ca = ca;
        }
        for (chart, version) in self.chart_versions.clone() {
            match version {
                Some(version) => settings.chart_versions.insert(chart.name().into(), version),
                None => settings.chart_versions.remove(chart.name()),
            };
        }
        settings.acme.email = self.email.clone().or(settings.acme.email.take());
        settings.ingress_class = self.ingress_class.clone().or(settings.ingress_class.take());
        match &settings.dns {
            Some(dns) => check_names(dns, &settings.names)?,
            None if setup.token.expose().is_empty() => {}
            None => return Err(diagnostic!(E_INGRESS_OPTION::no_provider)),
        }
        Ok(setup)
    }

    fn apply_dns(&self, stored: Option<Dns>) -> Result<Option<Dns>, Diagnostic> {
        let Some(mut dns) = self.dns.as_ref().unwrap_or(&stored).clone() else {
            if self.families.is_some() || self.combine_addresses == Some(true) {
                return Err(diagnostic!(E_DDNS_SETTING::no_provider));
            }
            return Ok(None);
        };
        let stored = stored.unwrap_or_default();
        let was_combined = stored.combine_addresses && stored.provider == dns.provider;
        dns.combine_addresses = self.combine_addresses.unwrap_or(was_combined);
        dns.families = self.families.clone().unwrap_or(stored.families);
        check_families(&dns)?;
        Ok(Some(dns))
    }
}

fn check_families(dns: &Dns) -> Result<(), Diagnostic> {
    // A later release may have stored another provider.
    let Some(settings) = dns.settings() else {
        return Ok(());
    };
    if dns.combine_addresses && !settings.provider.is_generic() {
        let setting = "--combine-addresses";
        let provider = &dns.provider;
        let error = diagnostic!(E_DDNS_SETTING::combine_addresses, setting, provider);
        return Err(error);
    }
    let wanted = Families::from_names(&dns.families);
    let is_wanted = |scope: &Families| (scope.ipv4 && wanted.ipv4) || (scope.ipv6 && wanted.ipv6);
    if !dns.families.is_empty() && !settings.scopes().iter().any(is_wanted) {
        return Err(diagnostic!(E_DDNS_SETTING::unsupported_families));
    }
    Ok(())
}

fn check_names(dns: &Dns, names: &[String]) -> Result<(), Diagnostic> {
    let is_duckdns = |name: &&String| {
        let label = name.strip_suffix(".duckdns.org");
        label.is_some_and(|label| !label.contains('.'))
    };
    let provider = Provider::from_name(&dns.provider);
    let other_name = names.iter().find(|name| !is_duckdns(name));
    if names.is_empty() {
        Err(diagnostic!(E_INGRESS_OPTION::no_name))
    } else if let Some(name) = other_name
        && provider == Some(Provider::DuckDns)
    {
        Err(diagnostic!(E_INGRESS_OPTION::duckdns_name, name))
    } else if provider == Some(Provider::Url) && names.len() > 1 && !dns.url.contains("{name}") {
        Err(diagnostic!(E_INGRESS_OPTION::one_name))
    } else {
        Ok(())
    }
}

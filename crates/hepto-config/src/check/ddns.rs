//! `[ddns]`: the name, the provider's settings and the token file.

use std::path::{Path, PathBuf};

use hepto_ddns::{Families, Provider, Settings, check_url, is_valid_name};
use hepto_diagnostic::{Diagnostic, diagnostic};
use hepto_sandbox::mask;

use super::node::resolve;
use super::{Checker, k3s};
use crate::Ddns;
use crate::file::{DdnsSection, File, Text};

/// Returns `None` if the section is invalid, and `Some(None)` if it is empty.
pub(super) fn ddns(file: &File, checker: &mut Checker<'_>) -> Option<Option<Ddns>> {
    let section = &file.ddns;
    if let DdnsSection {
        name: None,
        provider: None,
        token_file: None,
        username: None,
        url: None,
        families: None,
        combine_addresses: None,
    } = section
    {
        return Some(None);
    }
    let provider = checker.required("ddns", "provider", &section.provider);
    let provider = provider.and_then(|text| parse_provider(text, checker));
    let name = checker.required("ddns", "name", &section.name);
    let name = name.and_then(|text| parse_name(text, provider, checker));
    let username = provider.and_then(|provider| username(section, provider, checker));
    let url = provider.and_then(|provider| url(section, provider, checker));
    let families = checker.optional(&section.families, families);
    let combine_addresses =
        provider.and_then(|provider| combine_addresses(section, provider, checker));
    let token_text = checker.required("ddns", "token_file", &section.token_file)?;
    let ddns = Ddns {
        token_file: token_file(token_text, file, checker)?,
        settings: Settings {
            name: name?,
            provider: provider?,
            url: url?,
            username: username?,
            families,
            combine_addresses: combine_addresses?,
        },
    };
    // Not fatal for a node that has run: a lost token must not stop its pods.
    if checker.host_interfaces.is_some() {
        let error = match ddns.read_token() {
            Ok((_, exposed)) => exposed.map(|error| error.diagnostic()),
            Err(error) => Some(error),
        };
        if let Some(error) = error {
            checker.report_host_error(token_text.span(), error);
        }
    }
    Some(Some(ddns))
}

fn parse_provider(text: &Text, checker: &mut Checker<'_>) -> Option<Provider> {
    let value = text.get_ref();
    let provider =
        (Provider::ALL.into_iter()).find(|known| known.name().eq_ignore_ascii_case(value));
    if provider.is_none() {
        let providers = Provider::ALL.map(Provider::name).join(", ");
        let diagnostic = diagnostic!(E_DDNS_SETTING::provider, value, providers);
        checker.report_at(text.span(), diagnostic);
    }
    provider
}

fn parse_name(
    text: &Text,
    provider: Option<Provider>,
    checker: &mut Checker<'_>,
) -> Option<String> {
    let value = text.get_ref();
    let name = value
        .strip_suffix('.')
        .unwrap_or(value)
        .to_ascii_lowercase();
    let is_duckdns = (name.strip_suffix(".duckdns.org")).is_some_and(|label| !label.contains('.'));
    let diagnostic = if provider == Some(Provider::DuckDns) && !is_duckdns {
        diagnostic!(E_DDNS_SETTING::duckdns_name, value)
    } else if !is_valid_name(&name) {
        diagnostic!(E_DDNS_SETTING::name, value)
    } else {
        return Some(name);
    };
    checker.reject(text, diagnostic)
}

fn username(
    section: &DdnsSection,
    provider: Provider,
    checker: &mut Checker<'_>,
) -> Option<Option<String>> {
    let text = match (provider, &section.username) {
        (Provider::Ovh | Provider::Dyndns2, text) => checker.required("ddns", "username", text)?,
        (_, Some(text)) => text,
        (_, None) => return Some(None),
    };
    let value = text.get_ref();
    let diagnostic = if provider.has_only_token() {
        diagnostic!(E_DDNS_SETTING::unused_username, provider = provider.name())
    } else if value.is_empty() || value.contains(':') {
        // The value may include the password.
        checker.secrets.push(text.span());
        diagnostic!(E_DDNS_SETTING::username)
    } else {
        return Some(Some(value.clone()));
    };
    checker.reject(text, diagnostic)
}

fn url(section: &DdnsSection, provider: Provider, checker: &mut Checker<'_>) -> Option<String> {
    if let (None, Some(default)) = (&section.url, provider.default_url()) {
        return Some(default.to_owned());
    }
    let text = checker.required("ddns", "url", &section.url)?;
    if let Err(diagnostic) = check_url(text.get_ref(), provider, section.username.is_some()) {
        checker.secrets.push(text.span());
        return checker.reject(text, diagnostic);
    }
    Some(text.get_ref().clone())
}

fn families(names: &[String]) -> Result<Families, Diagnostic> {
    if names.is_empty() || names.iter().any(|name| name != "ipv4" && name != "ipv6") {
        return Err(diagnostic!(E_DDNS_SETTING::families));
    }
    Ok(Families::from_names(names))
}

fn combine_addresses(
    section: &DdnsSection,
    provider: Provider,
    checker: &mut Checker<'_>,
) -> Option<bool> {
    let enabled = section
        .combine_addresses
        .as_ref()
        .filter(|value| *value.get_ref());
    if let Some(value) = enabled
        && !provider.is_generic()
    {
        let diagnostic = diagnostic!(
            E_DDNS_SETTING::combine_addresses,
            setting = "ddns.combine_addresses",
            provider = provider.name()
        );
        return checker.reject(value, diagnostic);
    }
    Some(enabled.is_some())
}

fn token_file(text: &Text, file: &File, checker: &mut Checker<'_>) -> Option<PathBuf> {
    let path = PathBuf::from(text.get_ref());
    if !path.is_absolute() {
        // The value may be the token itself.
        checker.secrets.push(text.span());
        return checker.reject(text, diagnostic!(E_DDNS_TOKEN::path));
    }
    // A reload cannot add a mask to the sandbox, so the token must be below the overlay key's.
    let is_on_host = checker.host_interfaces.is_some();
    let masked = |path: &Path| match is_on_host {
        true => resolve(&mask(path)),
        false => mask(path),
    };
    if k3s::is_enabled(&file.k3s)
        && let Some(key) = &file.cluster.overlay_key_file
        && !masked(&path).starts_with(masked(Path::new(key.get_ref())))
    {
        let diagnostic = diagnostic!(E_DDNS_TOKEN::visible, path = path.display());
        return checker.reject(text, diagnostic);
    }
    Some(path)
}

//! A name's settings, their validation, and the limits that follow from them.

use std::time::Duration;

use hepto_diagnostic::{Diagnostic, diagnostic};
use ureq::http::Uri;

use crate::address::Families;
use crate::provider::Provider;

const HOUR: Duration = Duration::from_hours(1);
const DAY: Duration = Duration::from_hours(24);
const PLACEHOLDERS: [&str; 5] = ["{name}", "{token}", "{ip}", "{ipv4}", "{ipv6}"];

/// The name to update and its provider. Contains no secret.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Settings {
    /// A name that [`is_valid_name`] accepts. With [`Provider::has_zone_limit`], a
    /// [`Client`](crate::Client) takes several, separated by commas.
    pub name: String,
    /// The update protocol.
    pub provider: Provider,
    /// A URL that [`check_url`] accepts.
    pub url: String,
    /// The user name for HTTP Basic authentication.
    pub username: Option<String>,
    /// The families to publish; `None` for all that are public.
    pub families: Option<Families>,
    /// Whether to send both addresses in one request. Dyn and INWX erase the record of a family
    /// that a request lacks, whereas Hurricane Electric refuses a list.
    pub combine_addresses: bool,
}

impl Settings {
    /// Returns settings without any option.
    pub fn new(name: &str, provider: Provider, url: &str) -> Settings {
        Settings {
            name: name.into(),
            provider,
            url: url.into(),
            username: None,
            families: None,
            combine_addresses: false,
        }
    }

    /// The sets of families that are updated together. They fail independently: a missing AAAA
    /// record at OVH must not stop the updates of the A record.
    pub fn scopes(&self) -> Vec<Families> {
        let has = |placeholder| self.url.contains(placeholder);
        match self.provider {
            Provider::Desec | Provider::Cloudflare | Provider::DuckDns => vec![Families::BOTH],
            // Without a placeholder for it, only the source address can be published.
            Provider::Url if !has("{ip}") => {
                let ipv6 = has("{ipv6}");
                vec![Families::new(has("{ipv4}") || !ipv6, ipv6)]
            }
            Provider::Dyndns2 | Provider::Url if self.combine_addresses => vec![Families::BOTH],
            Provider::Ovh | Provider::Dyndns2 | Provider::Url => {
                vec![Families::IPV4, Families::IPV6]
            }
        }
    }

    /// Identifies the provider and the scopes that a saved state applies to. It is stored, so its
    /// value for existing settings must not change.
    pub fn state_key(&self) -> String {
        let username = self.username.as_deref().unwrap_or_default();
        let suffix = if self.combine_addresses {
            " combined"
        } else {
            ""
        };
        format!("{} {} {username}{suffix}", self.provider.name(), self.url)
    }

    /// The provider's host name or address, and its port.
    pub(crate) fn server(&self) -> Option<(String, u16)> {
        // Placeholders are not valid in a URI, and come after the host.
        let uri: Uri = self.url.split('{').next()?.parse().ok()?;
        let host = uri.host()?.trim_matches(['[', ']']).to_ascii_lowercase();
        Some((host, uri.port_u16().unwrap_or(443)))
    }

    /// The time after which an unchanged address is sent again, so that the name does not expire.
    pub(crate) fn refresh_interval(&self) -> Duration {
        let (host, _) = self.server().unwrap_or_default();
        if is_in_zone(&host, "dy.fi") {
            // Its specification requires an update after five to six days.
            5 * DAY + 12 * HOUR
        } else if self.provider.is_generic() {
            // Dyn's abuse policy permits an unchanged update every 28 days, to prevent expiry.
            28 * DAY + HOUR
        } else {
            // deSEC schedules a name under dedyn.io for deletion after 183 days without an update
            // (`scavenge-unused.py`). Weekly updates also reveal a revoked token early.
            7 * DAY
        }
    }
}

/// Whether `name` is a host name with at least two labels (RFC 1123 §2.1), in lower case.
pub fn is_valid_name(name: &str) -> bool {
    let is_label = |label: &str| {
        let is_allowed = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-';
        (1..=63).contains(&label.len())
            && label.chars().all(is_allowed)
            && label.trim_matches('-') == label
    };
    let has_tld = name
        .rsplit_once('.')
        .is_some_and(|(_, last)| last.parse::<u64>().is_err());
    name.len() <= 253 && has_tld && name.split('.').all(is_label)
}

/// Whether `name` is `zone` or one of its subdomains.
pub(crate) fn is_in_zone(name: &str, zone: &str) -> bool {
    let prefix = name.strip_suffix(zone);
    prefix.is_some_and(|prefix| prefix.is_empty() || prefix.ends_with('.'))
}

/// Whether `token` is a single line of text.
pub fn is_valid_token(token: &str) -> bool {
    !token.contains(char::is_control)
}

/// Validates `ddns.url`.
///
/// # Errors
/// `E-DDNS-URL`, which does not quote the URL: it may contain a secret.
pub fn check_url(url: &str, provider: Provider, has_username: bool) -> Result<(), Diagnostic> {
    let invalid = || diagnostic!(E_DDNS_URL::invalid);
    let rest = url.strip_prefix("https://").ok_or_else(invalid)?;
    let (authority, path) = rest.split_at(rest.find(['/', '?']).unwrap_or(rest.len()));
    if authority.contains('@') {
        return Err(diagnostic!(E_DDNS_URL::credentials));
    }
    let is_template = provider == Provider::Url;
    if !is_template && path.contains(['?', '{']) {
        return Err(diagnostic!(E_DDNS_URL::query));
    }
    let filled = PLACEHOLDERS
        .iter()
        .fold(path.to_owned(), |path, placeholder| {
            path.replace(placeholder, "x")
        });
    let filled = format!("https://{authority}{filled}");
    let is_mixed = path.contains("{ip}") && path.contains("{ipv");
    if is_mixed || filled.contains(['{', '}', '<', '>']) {
        return Err(diagnostic!(E_DDNS_URL::placeholder));
    }
    let uri: Uri = filled.parse().map_err(|_| invalid())?;
    let host = uri.host().filter(|host| !host.is_empty());
    let has_valid_port = host == Some(authority) || uri.port_u16().is_some();
    if host.is_none() || !has_valid_port || url.contains('#') {
        return Err(invalid());
    }
    if is_template && !has_username && !path.contains("{token}") {
        return Err(diagnostic!(E_DDNS_URL::no_token));
    }
    Ok(())
}

#[cfg(test)]
impl Settings {
    pub(crate) fn example(provider: Provider) -> Settings {
        let url = provider.default_url().unwrap_or("https://dns.example/up");
        Settings::new("mars.example.org", provider, url)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_must_be_fully_qualified() {
        assert!(is_valid_name("a-1.dedyn.io"));
        for name in ["", "mars", "a..org", "-a.org", "a.org,b.org", "192.0.2.1"] {
            assert!(!is_valid_name(name), "{name}");
        }
    }

    #[test]
    fn urls_are_validated() {
        for provider in Provider::ALL {
            let url = Settings::example(provider).url;
            assert_eq!(check_url(&url, provider, true), Ok(()));
        }
        let check = |url| check_url(url, Provider::Url, false);
        assert_eq!(check("https://[2001:db8::1]:8443/{token}?a={ip}"), Ok(()));
        let placeholder = || diagnostic!(E_DDNS_URL::placeholder);
        let invalid = || diagnostic!(E_DDNS_URL::invalid);
        for (url, error) in [
            ("http://a.example/{token}", invalid()),
            ("https:///{token}", invalid()),
            ("https://a.example:99999/{token}", invalid()),
            ("https://a.example/a b/{token}", invalid()),
            ("https://a.example/#{token}", invalid()),
            (
                "https://u:p@a.example/",
                diagnostic!(E_DDNS_URL::credentials),
            ),
            (
                "https://a.example/?t=abc",
                diagnostic!(E_DDNS_URL::no_token),
            ),
            ("https://{token}.example/", placeholder()),
            ("https://a.example/{token}?a=<ipaddr>", placeholder()),
            ("https://a.example/{token}?a={ip}&b={ipv6}", placeholder()),
        ] {
            assert_eq!(check(url), Err(error), "{url}");
        }
        assert_eq!(
            check_url("https://a.example/?a=b", Provider::Ovh, true),
            Err(diagnostic!(E_DDNS_URL::query))
        );
    }

    #[test]
    fn placeholders_determine_the_scopes() {
        let scopes = |query: &str| {
            let mut settings = Settings::example(Provider::Url);
            settings.url += query;
            settings.scopes()
        };
        assert_eq!(scopes("?{token}"), [Families::IPV4]);
        assert_eq!(scopes("?a={ipv6}"), [Families::IPV6]);
        assert_eq!(scopes("?a={ipv4}&b={ipv6}"), [Families::BOTH]);
        assert_eq!(scopes("?a={ip}"), [Families::IPV4, Families::IPV6]);
    }
}

//! The HTTP requests of an update, and their sequence.
//!
//! Sources: `docs/dyndns/update-api.rst` in desec-io/desec-stack, OVHcloud's DynHost guide, and
//! DuckDNS's HTTP API specification.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use zeroize::Zeroizing;

use crate::address::{Ipv4, Target, Update};
use crate::excerpt::excerpt;
use crate::provider::Provider;
use crate::redaction::Redactor;
use crate::response::{Receipt, Response, interpret};
use crate::retry::Failure;
use crate::settings::Settings;

/// A request. It has no `Debug`, because the URL or the header contains the token.
pub(crate) struct Request {
    pub url: Zeroizing<String>,
    pub authorization: Option<Zeroizing<String>>,
    /// JSON for a POST request; `None` for a GET request.
    pub body: Option<String>,
    /// The provider takes the source address, so the connection must use IPv4.
    pub needs_ipv4: bool,
}

/// Performs an update with `send`, and stops at the first failure.
pub(crate) fn exchange(
    settings: &Settings,
    token: &str,
    update: Update,
    mut send: impl FnMut(&Request) -> Result<Response, Failure>,
) -> Result<Receipt, Failure> {
    let redactor = Redactor::new(settings, token);
    let mut publish = |ipv4, ipv6| {
        let target = Target { ipv4, ipv6 };
        let mut receipt = Receipt::Unknown;
        for request in requests(settings, token, Update { target, ..update }) {
            let response = send(&request)?;
            let next = interpret(settings.provider, &response, &redactor)?;
            if next == Receipt::Unknown {
                let body = excerpt(&response.body, &redactor);
                tracing::info!(name = %settings.name, body, "the DNS provider's response has an unknown format");
            }
            receipt = next
                .ipv4()
                .or(receipt.ipv4())
                .map_or(next, Receipt::Address);
        }
        Ok(receipt)
    };
    let Target { ipv4, ipv6 } = update.target;
    if !settings.combine_addresses || ipv4 != Some(Ipv4::Source) || ipv6.is_none() {
        return publish(ipv4, ipv6);
    }
    // A combined request must contain the NAT's address, for which only the provider is trusted.
    // If it does not name the address, IPv6 is left out, so that the A record stays.
    let receipt = publish(ipv4, None)?;
    if let Some(address) = receipt.ipv4() {
        publish(Some(Ipv4::Address(address)), ipv6)?;
    }
    Ok(receipt)
}

/// Returns the requests to send, in order.
fn requests(settings: &Settings, token: &str, update: Update) -> Vec<Request> {
    let Target { ipv4, ipv6 } = update.target;
    let authorization = match (settings.provider, &settings.username) {
        (Provider::Desec, _) => Some(Zeroizing::new(format!("Token {token}"))),
        (_, Some(username)) => {
            let pair = Zeroizing::new(format!("{username}:{token}"));
            Some(Zeroizing::new(format!("Basic {}", STANDARD.encode(&*pair))))
        }
        (_, None) => None,
    };
    let request = |query: &str, target: Target| Request {
        url: expand(
            &format!("{}{query}", settings.url),
            &settings.name,
            token,
            target,
        ),
        authorization: authorization.clone(),
        body: None,
        needs_ipv4: target.ipv4 == Some(Ipv4::Source),
    };
    match settings.provider {
        Provider::Desec => {
            // An empty parameter removes the record. An omitted one takes the source address.
            let myipv4 = if ipv4.is_some() { "{ipv4}" } else { "" };
            let myipv6 = if ipv6.is_some() { "{ipv6}" } else { "" };
            let query = format!("?hostname={{name}}&myipv4={myipv4}&myipv6={myipv6}");
            vec![request(&query, update.target)]
        }
        Provider::Ovh | Provider::Dyndns2 => {
            let query = "?system=dyndns&hostname={name}&myip={ip}";
            vec![request(query, update.target)]
        }
        Provider::DuckDns => {
            let domain = settings.name.trim_end_matches(".duckdns.org");
            let base = format!("?domains={domain}&token={{token}}&verbose=true");
            let clear = || request(&format!("{base}&clear=true"), Target::default());
            // `ipv6` disables the detection of the source address, so each family has a request.
            let targets = [Target { ipv4, ipv6: None }, Target { ipv4: None, ipv6 }];
            let targets = targets.into_iter().filter(|target| !target.is_empty());
            let query = format!("{base}&ip={{ipv4}}&ipv6={{ipv6}}");
            let clear = update.removes_family.then(clear).into_iter();
            clear
                .chain(targets.map(|target| request(&query, target)))
                .collect()
        }
        Provider::Url => vec![request("", update.target)],
        // Its requests depend on the responses, so the client uses the module `cloudflare`.
        Provider::Cloudflare => Vec::new(),
    }
}

/// Fills in the placeholders. A query parameter whose placeholders have no value is omitted.
fn expand(template: &str, name: &str, token: &str, target: Target) -> Zeroizing<String> {
    let ipv4 = match target.ipv4 {
        Some(Ipv4::Address(address)) => address.to_string(),
        Some(Ipv4::Source) | None => String::new(),
    };
    let ipv6 = target
        .ipv6
        .map(|address| address.to_string())
        .unwrap_or_default();
    let fill = |text: &str| {
        text.replace("{name}", name)
            .replace("{ipv4}", &ipv4)
            .replace("{ipv6}", &ipv6)
            .replace("{ip}", format!("{ipv4},{ipv6}").trim_matches(','))
    };
    let (path, query) = template.split_once('?').unwrap_or((template, ""));
    let parameter = |parameter: &str| {
        let Some((key, value)) = parameter
            .split_once('=')
            .filter(|(_, value)| value.contains('{'))
        else {
            return Some(fill(parameter));
        };
        // A list such as `{ipv4},{ipv6}` may lack one of its items.
        let value = fill(value);
        let value = value.trim_matches(',');
        (!value.is_empty()).then(|| format!("{key}={value}"))
    };
    let query: Vec<String> = query.split('&').filter_map(parameter).collect();
    let url = format!("{}?{}", fill(path), query.join("&"));
    let url = url.trim_end_matches('?');
    Zeroizing::new(url.replace("{token}", &percent_encode(token)))
}

/// Encodes everything but the unreserved characters of RFC 3986 §2.3.
fn percent_encode(text: &str) -> Zeroizing<String> {
    let mut encoded = Zeroizing::new(String::with_capacity(text.len() * 3));
    for byte in text.bytes() {
        if byte.is_ascii_alphanumeric() || b"-._~".contains(&byte) {
            encoded.push(char::from(byte))
        } else {
            encoded.push_str(&format!("%{byte:02X}"))
        }
    }
    encoded
}

#[cfg(test)]
mod tests {
    use std::net::{Ipv4Addr, Ipv6Addr};

    use super::*;

    const FIXED: Option<Ipv4> = Some(Ipv4::Address(Ipv4Addr::new(192, 0, 2, 1)));
    const NAT: Option<Ipv4> = Some(Ipv4::Source);
    const IPV6: Option<Ipv6Addr> = Some(Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 1));

    fn update(ipv4: Option<Ipv4>, ipv6: Option<Ipv6Addr>) -> Update {
        Update {
            target: Target { ipv4, ipv6 },
            removes_family: false,
        }
    }

    /// The query of each request, with `4:` before those that must use IPv4.
    fn queries(settings: &Settings, update: Update) -> Vec<String> {
        let describe = |request: Request| {
            let query = request.url.split_once('?').map_or("", |(_, query)| query);
            format!("{}{query}", if request.needs_ipv4 { "4:" } else { "" })
        };
        let requests = requests(settings, "a&b", update);
        requests.into_iter().map(describe).collect()
    }

    fn authorization(settings: &Settings) -> Option<String> {
        let request = requests(settings, "secret", update(NAT, None)).remove(0);
        request.authorization.map(|header| header.to_string())
    }

    #[test]
    fn desec_sets_detects_or_removes_each_family() {
        let settings = Settings::example(Provider::Desec);
        assert_eq!(authorization(&settings).unwrap(), "Token secret");
        for (update, expected) in [
            (update(FIXED, None), "NAME&myipv4=192.0.2.1&myipv6="),
            (update(NAT, IPV6), "4:NAME&myipv6=2001:db8::1"),
            (update(None, IPV6), "NAME&myipv4=&myipv6=2001:db8::1"),
        ] {
            let expected = expected.replace("NAME", "hostname=mars.example.org");
            assert_eq!(queries(&settings, update), [expected]);
        }
    }

    #[test]
    fn ovh_gets_one_address_and_basic_authentication() {
        let mut settings = Settings::example(Provider::Ovh);
        settings.username = Some("user".into());
        assert_eq!(authorization(&settings).unwrap(), "Basic dXNlcjpzZWNyZXQ=");
        for (update, expected) in [
            (update(FIXED, None), "BASE&myip=192.0.2.1"),
            (update(NAT, None), "4:BASE"),
            (update(None, IPV6), "BASE&myip=2001:db8::1"),
        ] {
            let expected = expected.replace("BASE", "system=dyndns&hostname=mars.example.org");
            assert_eq!(queries(&settings, update), [expected]);
        }
    }

    #[test]
    fn duckdns_gets_a_request_per_family_and_is_cleared_to_remove_one() {
        let mut settings = Settings::example(Provider::DuckDns);
        settings.name = "mars.duckdns.org".into();
        assert_eq!(authorization(&settings), None);
        let base = "domains=mars&token=a%26b&verbose=true";
        assert_eq!(
            queries(&settings, update(NAT, IPV6)),
            [format!("4:{base}"), format!("{base}&ipv6=2001:db8::1")]
        );
        let removal = Update {
            removes_family: true,
            ..update(FIXED, None)
        };
        assert_eq!(
            queries(&settings, removal),
            [format!("{base}&clear=true"), format!("{base}&ip=192.0.2.1")]
        );
    }

    #[test]
    fn template_omits_parameters_without_a_value() {
        let mut settings = Settings::example(Provider::Url);
        settings.url += "?{token}&empty=&a={ipv4}&both={ipv4},{ipv6}";
        assert_eq!(
            queries(&settings, update(NAT, IPV6)),
            ["4:a%26b&empty=&both=2001:db8::1"]
        );
        assert_eq!(
            queries(&settings, update(FIXED, IPV6)),
            ["a%26b&empty=&a=192.0.2.1&both=192.0.2.1,2001:db8::1"]
        );
    }
}

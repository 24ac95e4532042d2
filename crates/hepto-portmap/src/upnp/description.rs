//! What a router says it can do: an XML file with its devices and their services (UPnP Device Architecture 1.1 §2.3).

use super::xml;

/// Where an action is called.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Service {
    /// Its type: one of the known URNs, with the router's version.
    pub kind: String,
    pub port: u16,
    pub path: String,
}

/// The services of a router that open ports.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Description {
    /// Port forwards of IPv4, one for each line to the Internet.
    pub forwards: Vec<Service>,
    /// The firewall of IPv6.
    pub firewall: Option<Service>,
}

/// Service types without their version, the preferred first. Those of the DSL Forum are all that some old routers have; on others
/// they belong to the management interface and need a password.
const FORWARDS: [&str; 4] = [
    "urn:schemas-upnp-org:service:WANIPConnection:",
    "urn:schemas-upnp-org:service:WANPPPConnection:",
    "urn:dslforum-org:service:WANIPConnection:",
    "urn:dslforum-org:service:WANPPPConnection:",
];
const FIREWALL: &str = "urn:schemas-upnp-org:service:WANIPv6FirewallControl:";
/// A router has one uplink or two, each with a service or two.
const FORWARDS_MAX: usize = 4;

impl Description {
    /// Adds the services of the document at `port` and `path`. A router may have several documents.
    pub fn add(&mut self, text: &str, port: u16, path: &str) {
        // UPnP 1.0 devices may declare what their paths are relative to.
        let base = xml::tags(text).find(|(name, text)| name == "URLBase" && !text.is_empty());
        let base = base.and_then(|(_, base)| resolve(&base, port, path));
        let (port, path) = base.unwrap_or_else(|| (port, path.to_owned()));
        let (mut kind, mut url) = (None, None);
        for (name, text) in xml::tags(text) {
            match name.as_str() {
                "serviceType" => kind = Some(text),
                "controlURL" if !text.is_empty() => url = resolve(&text, port, &path),
                "/service" => {
                    if let Some((kind, (port, path))) = kind.take().zip(url.take()) {
                        self.insert(Service { kind, port, path });
                    }
                }
                _ => {}
            }
        }
    }

    fn insert(&mut self, service: Service) {
        let rank = |service: &Service| FORWARDS.iter().position(|urn| service.is(urn));
        if service.is(FIREWALL) {
            self.firewall = Some(service);
        } else if rank(&service).is_some() && !self.forwards.contains(&service) {
            self.forwards.push(service);
            self.forwards.sort_by_key(rank);
            self.forwards.truncate(FORWARDS_MAX);
        }
    }
}

impl Service {
    /// Whether it has this type, in any version: later versions keep the actions of the first.
    fn is(&self, urn: &str) -> bool {
        let version = self.kind.strip_prefix(urn);
        version.is_some_and(|version| version.parse::<u8>().is_ok())
    }
}

/// Port and path of a URL, which may be relative to another one. Whatever host it names, the router itself is asked.
pub fn resolve(url: &str, port: u16, base: &str) -> Option<(u16, String)> {
    // What could end a line would begin another one of our question.
    if !url.bytes().all(|byte| byte.is_ascii_graphic()) {
        return None;
    }
    let scheme = url.split_at_checked("http://".len());
    let Some((_, rest)) = scheme.filter(|(scheme, _)| scheme.eq_ignore_ascii_case("http://"))
    else {
        return match url {
            _ if url.contains("://") => None,
            _ if url.starts_with('/') => Some((port, url.to_owned())),
            _ => {
                let folder = base.rfind('/').map_or("/", |end| &base[..=end]);
                Some((port, format!("{folder}{url}")))
            }
        };
    };
    let (host, path) = match rest.find('/') {
        Some(at) => rest.split_at(at),
        None => (rest, "/"),
    };
    // Colons within brackets are an address's.
    let port = match host.rsplit_once(':') {
        Some((_, port)) if !port.ends_with(']') => port.parse().ok().filter(|port| *port != 0)?,
        _ => 80,
    };
    Some((port, path.to_owned()))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const IP_2: &str = "urn:schemas-upnp-org:service:WANIPConnection:2";
    const FIREWALL_1: &str = "urn:schemas-upnp-org:service:WANIPv6FirewallControl:1";

    fn parse(text: &str, port: u16, path: &str) -> Option<Description> {
        let mut description = Description::default();
        description.add(text, port, path);
        (description != Description::default()).then_some(description)
    }

    #[test]
    fn a_url_leads_to_the_router_whatever_it_names() {
        let resolved = |url, port, path: &str| {
            assert_eq!(
                resolve(url, 5000, "/a/root.xml"),
                Some((port, path.to_owned())),
                "{url}"
            );
        };
        resolved("http://192.0.2.1:49000/up", 49000, "/up");
        resolved("http://[fe80::1]:49000", 49000, "/");
        resolved("http://[fe80::1]/x", 80, "/x");
        resolved("HTTP://router:81/x", 81, "/x");
        resolved("/up", 5000, "/up");
        resolved("up", 5000, "/a/up");
        for url in [
            "https://x/",
            "http://x:0/",
            "http://x:99999/",
            "/a b",
            "/a\r\nX: y",
        ] {
            assert_eq!(resolve(url, 5000, "/"), None, "{url}");
        }
    }

    #[test]
    fn services_are_found_however_deep_they_lie() {
        let service = |kind: &str, url: &str| {
            format!(
                "<service><serviceType>{kind}</serviceType><controlURL>{url}</controlURL></service>"
            )
        };
        let text = format!(
            "<?xml version=\"1.0\"?><root xmlns=\"urn:schemas-upnp-org:device-1-0\"><URLBase>http://192.168.1.1:49000/igd/</URLBase>\
             <device><serviceList>{}</serviceList><deviceList><device><serviceList>{}{}</serviceList></device></deviceList></device></root>",
            service("urn:schemas-upnp-org:service:Layer3Forwarding:1", "/l3f"),
            service(IP_2, "ctl"),
            service(FIREWALL_1, "/6fc"),
        );
        let found = parse(&text, 80, "/root.xml").expect("services");
        let at = |kind: &str, path: &str| Service {
            kind: kind.into(),
            port: 49000,
            path: path.into(),
        };
        assert_eq!(found.forwards, [at(IP_2, "/igd/ctl")]);
        assert_eq!(found.firewall, Some(at(FIREWALL_1, "/6fc")));
        assert_eq!(parse("<root/>", 80, "/"), None);
        assert_eq!(parse("no XML", 80, "/"), None);
    }

    /// As large as an answer may be.
    #[test]
    fn a_description_as_deep_as_it_can_be_does_no_harm() {
        let depth = 18_000;
        let text = format!("{}{}", "<a>".repeat(depth), "</a>".repeat(depth));
        assert_eq!(parse(&text[..text.len() - 1], 80, "/"), None);
        assert_eq!(parse(&text, 80, "/"), None);
    }

    proptest! {
        #[test]
        fn no_description_is_too_strange(text in "[<>/a&;:\"=! \\[\\]-]{0,80}") {
            let _ = parse(&text, 80, "/");
            let _ = resolve(&text, 80, &text);
        }
    }
}

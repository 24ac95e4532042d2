//! `--expect`: requests a page from the copy, as the ingress controller would.

use std::net::SocketAddr;
use std::time::Duration;

use hepto_http::client;
use hepto_kube::routes::{Backend, Route, RouteKind};
use hepto_volume::object::Object;
use serde_json::Value;
use tokio::task::spawn_blocking;

use crate::namespace::Namespace;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);
const MAX_REDIRECTS: usize = 8;
const MAX_PAGE_BYTES: u64 = 8 << 20;

/// A page on one port of a Service.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Page {
    pub service: String,
    pub port_name: String,
    /// The pod itself serves HTTPS.
    pub is_tls: bool,
    /// The parts of the URL that a visitor uses.
    pub scheme: String,
    pub host: String,
    pub path: String,
}

/// Returns the pages that the routes publish. Without any, every TCP port may be the site.
pub fn pages(objects: &[Value], path: Option<&str>) -> Vec<Page> {
    let of_kind = |kind| {
        objects
            .iter()
            .filter(move |object| object.built_in_kind() == kind)
    };
    let routes = routes(objects);
    let mut published = Vec::new();
    let mut internal = Vec::new();
    for service in of_kind("Service").filter(|service| service["spec"]["selector"].is_object()) {
        for port in service
            .items("/spec/ports")
            .iter()
            .filter(|port| port["protocol"] == "TCP")
        {
            let page = |scheme: &str, host: &str, prefix: &str| Page {
                service: service.name().into(),
                port_name: port.text("/name").into(),
                is_tls: port["port"] == 443 || port.text("/name").starts_with("https"),
                scheme: scheme.into(),
                host: host.replace('*', "www"),
                path: format!("/{}", path.unwrap_or(prefix).trim_start_matches('/')),
            };
            internal.push(page("http", "localhost", "/"));
            let is_backend = |backend: &Backend| {
                backend.service == service.name()
                    && (backend.port == port["port"] || backend.port == port.text("/name"))
            };
            for route in &routes {
                if route.backends.iter().any(is_backend) {
                    let host = Some(&*route.host).filter(|host| !host.is_empty());
                    published.push(page("https", host.unwrap_or("localhost"), &route.path));
                }
            }
        }
    }
    if published.is_empty() {
        internal
    } else {
        published
    }
}

fn routes(objects: &[Value]) -> Vec<Route> {
    let gateways = objects.iter().filter(|object| object["kind"] == "Gateway");
    let gateways: Vec<_> = gateways.cloned().collect();
    let mut routes = Vec::new();
    for kind in RouteKind::ALL {
        for object in objects
            .iter()
            .filter(|object| object["kind"] == kind.name())
        {
            routes.extend(kind.routes(object, &gateways));
        }
    }
    routes
}

impl Page {
    /// Returns why the page does not contain `text`, or `None` if it does.
    pub async fn mismatch(&self, copy: &Namespace<'_>, text: &str) -> Option<String> {
        let page = self.clone();
        let text = text.to_owned();
        let cause = match self.endpoint(copy).await {
            Some(address) => {
                let result = spawn_blocking(move || page.mismatch_at(address, &text)).await;
                result.unwrap_or_else(|error| Some(error.to_string()))?
            }
            None => "it has no Ready pod".into(),
        };
        Some(format!("Service {}: {cause}", self.service))
    }

    /// Returns a pod's address, since the Service may be headless.
    async fn endpoint(&self, copy: &Namespace<'_>) -> Option<SocketAddr> {
        let selector = format!(
            "labelSelector=kubernetes.io/service-name%3D{}",
            self.service
        );
        let path = format!(
            "/apis/discovery.k8s.io/v1/namespaces/{}/endpointslices?{selector}",
            copy.name
        );
        let slices = copy.storage.json.list(&path).await.ok()?;
        let addresses = slices.iter().filter_map(|slice| {
            let port = slice
                .items("/ports")
                .iter()
                .find(|port| port.text("/name") == self.port_name)?;
            let pod = slice
                .items("/endpoints")
                .iter()
                .find(|pod| pod["conditions"]["ready"] == true)?;
            let port = port["port"].as_u64()?.try_into().ok()?;
            Some(SocketAddr::new(
                pod.text("/addresses/0").parse().ok()?,
                port,
            ))
        });
        // IPv4 sorts first, and many servers listen only on that.
        addresses.min()
    }

    /// Every request goes to `address`: a redirect usually has the name of the original site.
    pub fn mismatch_at(mut self, address: SocketAddr, text: &str) -> Option<String> {
        let agent = client::unverified()
            .timeout_global(Some(REQUEST_TIMEOUT))
            .build()
            .new_agent();
        let protocol = if self.is_tls { "https" } else { "http" };
        for _ in 0..=MAX_REDIRECTS {
            let url = format!(
                "{:.200}",
                format!("{}://{}{}", self.scheme, self.host, self.path)
            );
            let request = agent.get(format!("{protocol}://{address}{}", self.path));
            let request = request
                .header("Host", &self.host)
                .header("X-Forwarded-Proto", &self.scheme);
            let mut response = match request.call() {
                Ok(response) => response,
                Err(error) => {
                    return Some(format!(
                        "no HTTP response on port {} ({error})",
                        address.port()
                    ));
                }
            };
            let status = response.status();
            let location = response.headers().get("location");
            match location.and_then(|location| location.to_str().ok()) {
                Some(location) if status.is_redirection() => self.redirect(location),
                _ if !status.is_success() => return Some(format!("{url} returns {status}")),
                _ => {
                    return match client::read_text(response.body_mut(), MAX_PAGE_BYTES) {
                        Ok(body) if body.contains(text) => None,
                        Ok(_) => Some(format!("{url} does not contain {text:?}")),
                        Err(error) => Some(format!("cannot read {url}: {error}")),
                    };
                }
            }
        }
        Some("too many redirects".into())
    }

    fn redirect(&mut self, location: &str) {
        self.path = match location.split_once("//") {
            Some((scheme @ ("http:" | "https:" | ""), rest)) => {
                let (host, path) = rest.split_at(rest.find(['/', '?']).unwrap_or(rest.len()));
                self.scheme = scheme.strip_suffix(':').unwrap_or(&self.scheme).into();
                self.host = host.into();
                format!("/{}", path.trim_start_matches('/'))
            }
            _ if location.starts_with('/') => location.into(),
            _ => format!(
                "{}/{location}",
                self.path.rsplit_once('/').unwrap_or_default().0
            ),
        };
    }
}

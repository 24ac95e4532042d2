//! A simulated provider, which sees only the request's URL and source address.

use std::net::{Ipv4Addr, Ipv6Addr};

use crate::address::{Ipv4, Record, Target};
use crate::provider::Provider;
use crate::response::{Receipt, Response};

#[derive(Default)]
pub struct Server {
    pub record: Record,
    /// Like Dyn: a request erases the record of the family that it lacks.
    pub erases: bool,
    /// Leaves the record as it is.
    pub ignores: bool,
    /// Replaces the body of the response.
    pub body: Option<&'static str>,
    pub request_count: usize,
}

impl Server {
    /// Has the effect of an update at Cloudflare, whose requests have tests of their own.
    pub fn replace(&mut self, target: Target, source: Ipv4Addr) -> Receipt {
        let ipv4 = target.ipv4.map(|ipv4| match ipv4 {
            Ipv4::Address(address) => address,
            Ipv4::Source => source,
        });
        self.record.ipv4 = ipv4.into_iter().collect();
        self.record.ipv6 = target.ipv6.into_iter().collect();
        ipv4.map_or(Receipt::Success, Receipt::Address)
    }

    pub fn handle(&mut self, provider: Provider, url: &str, source: Ipv4Addr) -> Response {
        self.request_count += 1;
        let values = || url.split(['=', '&', ',']);
        let ipv6: Option<Ipv6Addr> = values().find_map(|value| value.parse().ok());
        let is_cleared = url.contains("&clear=true");
        let takes_source = match provider {
            Provider::Desec => !url.contains("&myipv4="),
            _ => ipv6.is_none() && !is_cleared,
        };
        let ipv4 = values().find_map(|value| value.parse().ok());
        let ipv4 = ipv4.or(takes_source.then_some(source));
        if !self.ignores {
            let erases = self.erases || is_cleared || provider == Provider::Desec;
            if erases || ipv4.is_some() {
                self.record.ipv4 = ipv4.into_iter().collect();
            }
            if erases || ipv6.is_some() {
                self.record.ipv6 = ipv6.into_iter().collect();
            }
        }
        let addresses: Vec<_> = self
            .record
            .addresses()
            .map(|address| address.to_string())
            .collect();
        let body = match (self.body, provider) {
            (Some(body), _) => body.to_owned(),
            (_, Provider::Desec) => "good".to_owned(),
            (_, Provider::DuckDns) => format!("OK\n{}\nUPDATED", addresses.join("\n")),
            _ => format!("good {}", addresses.join(",")),
        };
        Response {
            status: 200,
            retry_after: None,
            body,
        }
    }
}

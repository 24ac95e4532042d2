//! SOAP calls of a service's actions (UPnP Device Architecture 1.1 §3.2).

use std::fmt::Write as _;
use std::str::FromStr;

use super::description::Service;
use super::{http, xml};
use crate::mapping::Route;
use crate::udp::Shutdown;

/// The reason why an action failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Failure {
    /// No valid HTTP response arrived.
    NoResponse,
    /// The router responded with this HTTP status and no UPnP error code.
    Status(u16),
    /// A UPnP error code.
    Code(u16),
}

/// An action's output arguments as name/value pairs.
#[derive(Debug, PartialEq, Eq)]
pub struct Values(Vec<(String, String)>);

impl Values {
    /// Returns a value if it is present and well-formed.
    pub fn parse<T: FromStr>(&self, name: &str) -> Option<T> {
        let (_, value) = self.0.iter().find(|(known, _)| known == name)?;
        value.trim().parse().ok()
    }
}

/// Calls an action. Argument values must not need XML escaping. With `cancel`, a shutdown aborts
/// the wait.
pub fn call(
    route: &Route,
    service: &Service,
    action: &str,
    arguments: &[(&str, &str)],
    cancel: Option<&Shutdown>,
) -> Result<Values, Failure> {
    let Service { kind, port, path } = service;
    let headers =
        format!("Content-Type: text/xml; charset=\"utf-8\"\r\nSOAPAction: \"{kind}#{action}\"\r\n");
    let body = envelope(kind, action, arguments);
    let response = http::send_request(route, *port, "POST", path, &headers, &body, cancel);
    let response = response.map_err(|_| Failure::NoResponse)?;
    parse(response.status, &response.body)
}

fn envelope(kind: &str, action: &str, arguments: &[(&str, &str)]) -> String {
    let mut inner = String::new();
    for (name, value) in arguments {
        let _ = write!(inner, "<{name}>{value}</{name}>");
    }
    format!(
        "<?xml version=\"1.0\"?>\r\n<s:Envelope xmlns:s=\"http://schemas.xmlsoap.org/soap/envelope/\" \
         s:encodingStyle=\"http://schemas.xmlsoap.org/soap/encoding/\"><s:Body><u:{action} xmlns:u=\"{kind}\">{inner}</u:{action}>\
         </s:Body></s:Envelope>\r\n"
    )
}

pub fn parse(status: u16, body: &str) -> Result<Values, Failure> {
    let values = Values(
        xml::tags(body)
            .filter(|(_, text)| !text.is_empty())
            .collect(),
    );
    // Some routers send a fault with status 200, and some a success without a body.
    match (values.parse("errorCode"), status) {
        (Some(code), _) => Err(Failure::Code(code)),
        (None, 200..300) => Ok(values),
        (None, status) => Err(Failure::Status(status)),
    }
}

#[cfg(test)]
mod tests {
    use roxmltree::Document;

    use super::*;

    #[test]
    fn response_has_values_or_error_code() {
        let body = "<s:Envelope xmlns:s=\"x\"><s:Body><u:R xmlns:u=\"y\"><NewExternalIPAddress> 203.0.113.5 </NewExternalIPAddress></u:R></s:Body></s:Envelope>";
        let values = parse(200, body).expect("values");
        let address: Option<std::net::Ipv4Addr> = values.parse("NewExternalIPAddress");
        assert_eq!(address, Some([203, 0, 113, 5].into()));
        assert_eq!(values.parse::<u16>("NewExternalIPAddress"), None);
        let fault = "<e><detail><UPnPError><errorCode>718</errorCode></UPnPError></detail></e>";
        assert_eq!(parse(500, fault), Err(Failure::Code(718)));
        assert_eq!(parse(404, "<html/>"), Err(Failure::Status(404)));
        assert_eq!(parse(200, fault), Err(Failure::Code(718)));
        assert!(parse(200, "").is_ok());
    }

    #[test]
    fn request_is_well_formed() {
        let text = envelope("urn:x", "Add", &[("NewPort", "1"), ("NewHost", "")]);
        let document = Document::parse(&text).expect("XML");
        let action = document
            .descendants()
            .find(|node| node.has_tag_name(("urn:x", "Add")));
        let arguments = action.expect("the action").children();
        let names: Vec<&str> = arguments
            .map(|argument| argument.tag_name().name())
            .collect();
        assert_eq!(names, ["NewPort", "NewHost"]);
    }
}

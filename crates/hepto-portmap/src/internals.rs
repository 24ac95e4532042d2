//! The decoders of router responses, exposed only for the fuzz targets (`fuzz/`).

use crate::port::Port;
use crate::upnp::description::Description;
use crate::upnp::{http, search, soap};
use crate::{announcement, nat_pmp, pcp};

/// Runs every decoder on `bytes`. Returns all strings that would be copied from them into a later
/// request.
pub fn decode(bytes: &[u8]) -> Vec<String> {
    let _ = pcp::parse(bytes, &[0; 12], Port::udp(51820));
    let _ = (
        nat_pmp::parse_address(bytes),
        nat_pmp::parse_mapping(bytes, Port::udp(51820)),
    );
    let _ = (
        announcement::is_announcement(bytes),
        http::is_complete(bytes),
    );
    let mut copied: Vec<_> = search::location(bytes)
        .map(|(_, path)| path)
        .into_iter()
        .collect();
    if let Some(response) = http::parse(bytes) {
        let _ = soap::parse(response.status, &response.body);
        let mut description = Description::default();
        description.add(&response.body, 5000, "/root.xml");
        for service in description.forwards.into_iter().chain(description.firewall) {
            copied.extend([service.kind, service.path]);
        }
    }
    copied
}

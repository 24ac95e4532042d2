//! Blocking clients for the targets. They connect from the calling thread's network namespace.

mod http;
mod response;
mod services;
mod smtp;
#[cfg(test)]
mod tests;

use std::net::{TcpStream, ToSocketAddrs};
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use hepto_http::host_name::absolute;

use crate::core::{Failure, Receipt};
use crate::endpoint::{Endpoint, Protocol};
use crate::message::Message;
use crate::settings::{HEARTBEAT, Target};

/// Limit for one HTTP request or SMTP command.
const IO_TIMEOUT: Duration = Duration::from_secs(20);
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(45);
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);

/// Delivers a message, or requests a heartbeat URL.
pub fn send(target: &Target, message: &Message) -> Result<Receipt, Failure> {
    let endpoint = Endpoint::parse(&target.url).map_err(|error| Failure::new(error.message()))?;
    let is_heartbeat = target.name == HEARTBEAT;
    let message = message.clone();
    let (sender, receiver) = mpsc::channel();
    // lettre has no overall timeout, so a server that responds slowly could block it for hours.
    let spawned = thread::Builder::new().spawn(move || {
        let _ = sender.send(match &endpoint.protocol {
            Protocol::Webhook { url } if is_heartbeat => services::heartbeat(&endpoint, url),
            Protocol::Webhook { url } => services::webhook(&endpoint, url, &message),
            Protocol::Ntfy { url } => services::ntfy(&endpoint, url, &message),
            Protocol::Discord { url } => services::discord(&endpoint, url, &message),
            Protocol::Telegram { url, parameters } => {
                services::telegram(&endpoint, url, parameters, &message)
            }
            Protocol::Matrix { server, room } => {
                services::matrix(&endpoint, server, room, &message)
            }
            Protocol::Smtp(mail) => smtp::send(&endpoint, mail, &message),
        });
    });
    spawned.map_err(Failure::new)?;
    receiver
        .recv_timeout(DELIVERY_TIMEOUT)
        .map_err(|_| timeout())?
}

/// Whether a target accepts a TCP connection.
pub fn is_reachable(target: &Target) -> bool {
    Endpoint::parse(&target.url).is_ok_and(|Endpoint { host, port, .. }| {
        let mut addresses = (&*absolute(&host), port)
            .to_socket_addrs()
            .unwrap_or_default();
        addresses.any(|address| TcpStream::connect_timeout(&address, PROBE_TIMEOUT).is_ok())
    })
}

fn timeout() -> Failure {
    Failure::new("the request timed out")
}

fn roots() -> Result<ureq::tls::RootCerts, Failure> {
    hepto_http::trusted_roots(None).map_err(|error| Failure::new(error.message()))
}

fn unique_id() -> String {
    let time = std::time::UNIX_EPOCH.elapsed().unwrap_or_default();
    format!("hepto.{}.{}", time.as_nanos(), std::process::id())
}

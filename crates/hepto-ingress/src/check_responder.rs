//! The backend of the check route: an HTTP server with one fixed response.
//!
//! With it, the route is an ordinary Ingress that needs no image and works with any controller.

use std::future::ready;
use std::net::Ipv4Addr;
use std::time::Duration;

use hepto_http::server::{self, Limits, Method, Request, Response, StatusCode};
use tokio::net::TcpListener;
use tokio::time::sleep;

use crate::model::object_names::RESPONDER_PORT;
use crate::model::setup::check_response;

const LIMITS: Limits = Limits {
    max_connections: 32,
    max_head_bytes: 16 << 10,
    timeout: Duration::from_secs(5),
};
const BIND_RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// Listens with or without an API server. Never completes.
pub async fn serve(node: &str) {
    let mut is_logged = false;
    let listener = loop {
        // The node's firewall closes this port on the uplink.
        match TcpListener::bind((Ipv4Addr::UNSPECIFIED, RESPONDER_PORT)).await {
            Ok(listener) => break listener,
            Err(_) if is_logged => {}
            // The local check then fails, and reports that as a warning.
            Err(error) => tracing::info!(%error, RESPONDER_PORT, "cannot serve the check route"),
        }
        is_logged = true;
        sleep(BIND_RETRY_INTERVAL).await;
    };
    let handler = |request| ready(respond(&request, node));
    server::serve(|context| listener.poll_accept(context), LIMITS, handler).await;
}

fn respond(request: &Request, node: &str) -> Response {
    let headers = [
        ("Content-Type", "text/plain"),
        ("Cache-Control", "no-store"),
    ];
    match check_response(request.uri().path(), node) {
        Some(body) if request.method() == Method::GET => {
            server::response(StatusCode::OK, &headers, body)
        }
        _ => server::response(StatusCode::NOT_FOUND, &headers, ""),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::setup::{check_path, parse_check_response};

    fn request(method: &str, path: &str) -> Response {
        let request = Request::builder().method(method).uri(path);
        respond(&request.body(()).unwrap(), "mars")
    }

    #[test]
    fn responds_only_to_the_check_path() {
        let id = "a".repeat(32);
        let path = &*check_path(&id);
        let response = request("GET", path);
        assert_eq!(response.status(), 200);
        assert_eq!(parse_check_response(&id, response.body()), Some("mars"));
        for (method, path) in [("GET", &*format!("{path}/x")), ("POST", path), ("GET", "/")] {
            assert_eq!(request(method, path).status(), 404, "{method} {path}");
        }
    }
}

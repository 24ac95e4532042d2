//! A webhook on the lab's Internet that records notifications.

use std::net::TcpListener;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use serde_json::Value;

use crate::lab::ROUTER;
use crate::{Lab, enter, serve_http, within, write_response};

/// The server. It runs until the test ends.
#[derive(Debug)]
pub struct Webhook {
    /// Its URL, which ends with [`Webhook::SECRET`].
    pub url: String,
    /// The response status, and the accepted bodies.
    state: Arc<Mutex<(Option<u16>, Vec<Value>)>>,
}

impl Webhook {
    /// The part of the URL that no output may contain.
    pub const SECRET: &str = "hook-4f9c7e";

    /// Starts a server that accepts every request.
    #[must_use]
    pub fn start(lab: &Lab) -> Webhook {
        let listener = enter(lab.internet.space(), || TcpListener::bind((ROUTER[0], 0)));
        let url = format!(
            "http://{}/{}",
            listener.local_addr().expect("an address"),
            Self::SECRET
        );
        let state = Arc::new(Mutex::new((Some(200), Vec::new())));
        let webhook = Webhook {
            url,
            state: state.clone(),
        };
        serve_http(listener, None, move |request, _, stream| {
            let Some(status) = state.lock().expect("no panic").0 else {
                loop {
                    std::thread::park();
                }
            };
            if status == 200 {
                let body = serde_json::from_slice(&request.body).unwrap_or(request.method.into());
                state.lock().expect("no panic").1.push(body);
            }
            write_response(stream, status, "Retry-After: 60\r\n", &request.target)
        });
        webhook
    }

    /// Sets the status of the responses. With `None`, requests hang.
    pub fn respond_with(&self, status: Option<u16>) {
        self.state.lock().expect("no panic").0 = status;
    }

    /// Returns the bodies accepted since the last call, or the method of a request without one.
    pub fn take(&self) -> Vec<Value> {
        std::mem::take(&mut self.state.lock().expect("no panic").1)
    }

    /// Waits for the next body. Panics on timeout.
    pub fn next(&self, timeout: Duration) -> Value {
        let receive = || {
            let bodies = &mut self.state.lock().expect("no panic").1;
            if bodies.is_empty() {
                Err("none")
            } else {
                Ok(bodies.remove(0))
            }
        };
        within(timeout, "a notification arrives", receive).0
    }
}

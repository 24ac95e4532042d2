//! Requests that CLI commands send to a running node.
#![no_main]

use hepto_daemon::control_socket::parse_request;
use libfuzzer_sys::fuzz_target;

fuzz_target!(|data: &[u8]| {
    match parse_request(data) {
        Ok(parsed) => {
            let json = serde_json::to_string(&parsed).expect("JSON");
            let request = format!("{{\"version\":1,\"request\":{json}}}\n");
            assert_eq!(parse_request(request.as_bytes()), Ok(parsed));
        }
        // The error is returned to the client as one line.
        Err(reason) => assert!(!reason.to_string().is_empty()),
    }
});

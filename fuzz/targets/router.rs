//! Responses of a home router: PCP, NAT-PMP, SSDP, HTTP, SOAP and device descriptions.
#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|data: &[u8]| {
    for copied in hepto_portmap::internals::decode(data) {
        let is_graphic = copied.bytes().all(|byte| byte.is_ascii_graphic());
        assert!(is_graphic, "{copied:?} would break a request's header");
    }
});

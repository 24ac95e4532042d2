//! The frames, envelopes and rejections of the request service, which any member can send.
#![no_main]

use hepto_fuzz as _;
use hepto_rpc::Error;
use hepto_rpc::envelope::Envelope;
use hepto_rpc::frame::{self, Header, Kind};
use libfuzzer_sys::fuzz_target;

fuzz_target!(|data: &[u8]| {
    let Some((bytes, payload)) = data.split_first_chunk() else {
        return;
    };
    let Ok(header) = Header::decode(*bytes) else {
        return;
    };
    assert_eq!(header.encode(), *bytes);
    assert!(header.length <= header.kind.max_bytes());
    // A mutation of the payload would rarely keep the length correct.
    let Ok(header) = Header::new(header.kind, payload.len() as u64) else {
        return;
    };
    let envelope = frame::decode::<Envelope>(header, payload);
    match envelope.and_then(|envelope| envelope.decode::<serde_json::Value>()) {
        Ok(_) => assert!(!matches!(header.kind, Kind::Error | Kind::Keepalive)),
        Err(Error::Rejected(rejection)) => {
            let encoded = frame::encode(Kind::Error, &rejection).expect("every rejection fits");
            let (header, payload) = encoded.split_first_chunk().expect("a header");
            let decoded =
                Header::decode(*header).and_then(|header| frame::decode::<()>(header, payload));
            assert!(decoded.is_err_and(|error| error.is(rejection.reason)));
        }
        Err(_) => {}
    }
});

//! Join tokens, both as pasted text and with a valid encoding and checksum.
#![no_main]

use blake2::{Blake2s256, Digest};
use hepto_membership::join_token::{Format, JoinToken, base62};
use libfuzzer_sys::fuzz_target;

const NAMES: &str = "acides.mars.";

fuzz_target!(|data: &[u8]| {
    if let Ok(pasted) = std::str::from_utf8(data) {
        check_round_trip(pasted);
    }
    let mut payload = data.to_vec();
    if let Some([_, high, low]) = payload.first_chunk_mut() {
        let length = u16::try_from(data.len() + 4).unwrap_or(u16::MAX);
        [*high, *low] = length.to_be_bytes();
    }
    let checksum = Blake2s256::new()
        .chain_update(b"hepto invitation line\0")
        .chain_update(NAMES)
        .chain_update(&payload)
        .finalize();
    payload.extend(&checksum[..4]);
    check_round_trip(&format!("{NAMES}{}", base62::encode(&payload)));
});

fn check_round_trip(pasted: &str) {
    match JoinToken::parse(pasted) {
        // Only a token of format 1 has the signer's digest, which encoding needs.
        Ok(token) => {
            for text in [Format::V1, Format::V2]
                .map(|format| token.encode(format))
                .iter()
                .flatten()
            {
                let again = JoinToken::parse(text).expect("round trip");
                assert!(again.secret == token.secret, "{text}");
            }
        }
        Err(error) => {
            let has_fix = error.diagnostic().fix().is_some_and(|fix| !fix.is_empty());
            assert!(has_fix && !error.to_string().is_empty());
        }
    }
}

//! Operator statements, both as raw input and with a valid signature. A node must tolerate any
//! statement that the operator signs.
#![no_main]

use std::time::Instant;

use hepto_fuzz::{cluster, identity};
use hepto_mesh::core::{Core, Input, Saved};
use hepto_mesh::identity::digest;
use hepto_mesh::revoke_accept_lock;
use hepto_mesh::statement::{STATEMENT_MAX, Statement};
use libfuzzer_sys::fuzz_target;

/// The signer's public key and the signature.
const TRAILER_BYTES: usize = 32 + 64;

fuzz_target!(|data: &[u8]| {
    assert!(
        Statement::open(data, &cluster()).is_err(),
        "unsigned input must be rejected"
    );
    let operator = identity(1);
    let Some(body_len) = data.len().checked_sub(TRAILER_BYTES) else {
        return;
    };
    let mut raw = [&data[..body_len], &operator.public()].concat();
    let context = [b"hepto statement v1\0", cluster().as_str().as_bytes(), &[0]].concat();
    let signature = operator.sign(&[&context, &raw[..]].concat());
    raw.extend(signature);
    let Ok(statement) = Statement::open(&raw, &cluster()) else {
        return;
    };
    assert!(raw.len() <= STATEMENT_MAX);
    let reencoded = Statement::sign(statement.content().clone(), &cluster(), &operator);
    assert_eq!(reencoded.raw(), raw, "the encoding is canonical");

    let now = Instant::now();
    let mut settings = hepto_fuzz::settings("mars");
    settings.operator = Some(digest(&operator.public()));
    let mut core = Core::new(
        settings,
        identity(2),
        Saved::default(),
        [1; 8],
        [1; 32],
        now,
    );
    core.handle(Input::Statement(&raw), now);
    assert!(core.has_statement(&raw));
    let facts = core.report(now).facts;
    let next = facts.next_sequence(&operator.public());
    // A sequence that would make the clock overflow does not advance it.
    let is_huge = statement.content().sequence >= 1 << 62;
    assert!(is_huge || next > statement.content().sequence);
    revoke_accept_lock::close(&facts, next);
    let saved = core.saved(now);
    assert_eq!(Saved::decode(&saved.encode(), &cluster()), Ok(saved));
});

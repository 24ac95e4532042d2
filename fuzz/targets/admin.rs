//! The decoders of `hepto-access`: the list, command frames, proxied requests and profiles.
#![no_main]

use std::task::{Context, Poll, Waker};

use hepto_access::command::{frame, policy};
use hepto_access::list::{Grant, List, Scope, token_digest};
use hepto_access::requests::Exchange;
use hepto_access::{Authority, profile, proxy};
use hepto_base::Timestamp;
use hepto_fuzz as _;
use libfuzzer_sys::fuzz_target;

fuzz_target!(|data: &[u8]| {
    if let Ok(Exchange { entries, .. }) = serde_json::from_slice(data) {
        let mut list = List::default();
        assert!(!list.merge(entries.clone(), Some(&Authority::new("fuzz", "key"))));
        list.merge(entries.clone(), None);
        assert!(!list.merge(entries, None));
    }
    check_command(data);
    let text = String::from_utf8_lossy(data);
    let _ = profile::Credentials::parse(&text);
    assert!(
        profile::files(&text)
            .all(|(name, _)| std::path::Path::new(name).file_name() == Some(name.as_ref()))
    );
    check_request(&text);
});

fn check_command(mut data: &[u8]) {
    let frame = std::pin::pin!(frame::read(&mut data));
    if let Poll::Ready(Ok((_, payload))) = frame.poll(&mut Context::from_waker(Waker::noop()))
        && let Ok(start) = serde_json::from_slice::<frame::Start>(&payload)
        && policy::authorize(&Scope::Backups, &start.arguments).is_some()
    {
        assert_eq!(start.arguments, ["volume", "serve-pull"]);
    }
}

/// The first line is the target, and the others are headers.
fn check_request(text: &str) -> Option<()> {
    let mut lines = text.lines();
    let mut builder = http::Request::get(lines.next()?).header("authorization", "Bearer token");
    for (name, value) in lines.filter_map(|line| line.split_once(": ")) {
        builder = builder.header(name, value);
    }
    let grant = Grant {
        id: 1,
        name: "bob".into(),
        scope: Scope::Namespaces(vec!["blog".into()]),
        public_key: [0; 32],
        token_digest: token_digest("token"),
        gateways: Vec::new(),
        added_by: String::new(),
        added_at: Timestamp::EPOCH,
        expires_at: Timestamp::EPOCH,
    };
    let request = proxy::translate(&grant, &builder.body(()).ok()?.into_parts().0).ok()?;
    let is_identity = |name: &str| {
        ["x-remote", "impersonate", "authorization"]
            .iter()
            .any(|prefix| name.starts_with(prefix))
    };
    let identity = request
        .headers()
        .iter()
        .filter(|(name, _)| is_identity(name.as_str()));
    assert!(
        identity
            .map(|(_, value)| value)
            .eq(["hepto:admin:bob", "hepto:namespace:blog"])
    );
    assert!(request.uri().to_string().starts_with('/') && !request.uri().path().contains("/../"));
    Some(())
}

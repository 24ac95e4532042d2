//! A target's URL, and the pushes of another sender. Each line of the input is tried as both.
#![no_main]

use hepto_base::Timestamp;
use hepto_fuzz as _;
use hepto_notify::Endpoint;
use hepto_notify::core::{Action, Notifier, Reachability};
use libfuzzer_sys::fuzz_target;

fuzz_target!(|data: &[u8]| {
    let masters = vec!["mars".to_owned(), "venus".to_owned()];
    let mut notifier = Notifier::new("mars".into(), masters.clone(), Vec::new());
    let member = |name| (name, (String::new(), Reachability::Online));
    notifier.inputs.members = masters.into_iter().map(member).collect();
    for (line, now) in data
        .split(|byte| *byte == b'\n')
        .zip((600..9000).step_by(600).map(Timestamp))
    {
        drop(Endpoint::parse(&String::from_utf8_lossy(line)));
        if let Ok(push) = serde_json::from_slice(line) {
            drop(notifier.on_push("venus", push, now));
        }
        for action in notifier.poll(now) {
            if let Action::Deliver(delivery) = action {
                let title = &delivery.message.title;
                let body = &delivery.message.body;
                let text = format!(" {title} {}", body.replace('\n', " "));
                assert!(body.len() < 4096);
                assert!(!text.contains(char::is_control) && !text.contains(" @"));
                notifier.on_delivered(delivery, Ok(hepto_notify::core::Receipt::Complete), now);
            }
        }
    }
});

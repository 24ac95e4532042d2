//! The replies that a `[y/N]` prompt accepts. All commands share it.

use std::io::{Seek, Write};

use hepto_tests::{Outcome, Router, Webhook, isolated, start_mesh};

use crate::new_lab;

#[test]
fn notify_add_accepts_every_form_of_yes() {
    isolated(|| {
        let lab = new_lab();
        let mut nodes = lab.nodes(&["mars"]);
        let (router, home) = Router::create(&lab, 2);
        let spec = router.spec(&lab, "pluto").with_master("mars");
        let default = hepto_tests::net("0.0.0.0/0");
        let route = home.space().route(default, spec.gateways[0], None);
        route.expect("a route");
        nodes.push(lab.node(&home, spec));
        start_mesh(&mut nodes);
        let mars = &nodes[0];
        let webhook = Webhook::start(&lab);
        let replies: [(&[u8], bool); 9] = [
            (b"n\n", false),
            (b"\n", false),
            (b"", false),
            (b"yes please\n", false),
            (b"\xe9\n", false),
            (b"y\n", true),
            (b"Y\n", true),
            (b"yes\n", true),
            (b" OUI \r\n", true),
        ];
        for (reply, is_yes) in replies {
            let mut input = tempfile::tempfile().expect("a temporary file");
            input.write_all(reply).expect("write the reply");
            input.rewind().expect("rewind");
            let mut command = mars.command(&["notify", "add", &webhook.url, "--no-test"]);
            command.arg("--config").arg(&mars.config).stdin(input);
            // As for an administrator's remote command.
            command.env("HEPTO_CALLER_TERMINAL", "1");
            let outcome = Outcome::in_space(mars.home().space(), &mut command);
            outcome.assert(0, &["[y/N]"]);
            let has_sender = outcome.stdout.contains("mars, pluto");
            assert_eq!(has_sender, is_yes, "{reply:?}: {}", outcome.text);
            mars.run(&["notify", "senders", "mars"]).success();
        }
        nodes.iter_mut().for_each(hepto_tests::Node::shut_down);
    });
}

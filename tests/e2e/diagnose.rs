//! `diagnose`: a support bundle without secrets.

use std::fs;
use std::os::unix::fs::PermissionsExt;

use hepto_tests::{TIMEOUT, assert_contains, isolated};

use crate::new_lab;

#[test]
fn report_describes_the_node_and_redacts_keys() {
    isolated(|| {
        let lab = new_lab();
        let mut nodes = lab.nodes(&["mars"]);
        let mars = &mut nodes[0];
        mars.start();
        mars.wait_until_running();
        // Put keys into the k3s log, whose tail is part of the report.
        let node_dir = mars.spec.storage.join("mars");
        let secrets = crate::secret::all_keys(&lab, [&*mars]);
        assert_eq!(secrets.len(), 4, "two cluster keys and two node keys");
        fs::create_dir_all(node_dir.join("log")).expect("a directory");
        fs::write(
            node_dir.join("log/k3s.log"),
            format!("begin\n{}\nthe last line\n", secrets.join("\n")),
        )
        .expect("a log");

        let bundle = lab.directory.join("report.txt");
        let path = bundle.to_str().expect("a UTF-8 path");
        mars.run(&["diagnose", "--bundle", path]).success();
        assert_eq!(
            fs::metadata(&bundle).expect("a file").permissions().mode() & 0o777,
            0o600
        );
        let report = fs::read_to_string(&bundle).expect("a string");
        assert_contains(
            &report,
            &[
                "1 of 1 nodes reachable",
                "name = \"mars\"",
                "hepto0",
                "table inet hepto",
                "the last line",
            ],
        );
        for secret in &secrets {
            assert!(!report.contains(secret.trim()), "a key is in the report");
        }
        assert!(report.contains("[hidden]"));
        // Nothing is overwritten.
        let again = mars.run(&["diagnose", "--bundle", path]);
        again.assert_stderr(1, &["E-DIAGNOSE-FILE"]);

        mars.stop(TIMEOUT);
        let report = mars.run(&["diagnose"]).success();
        assert_contains(&report, &["the node is not running"]);
        assert_contains(&report, &["name = \"mars\"", "the last line"]);
    });
}

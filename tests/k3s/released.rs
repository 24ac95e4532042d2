//! The `disk.img` of an earlier release is mounted with its volumes.

use hepto_tests::{Lab, NodeSpec, isolated, releases_with, unpack};

use crate::{PROGRAM, start_ready, stop_node, with_k3s};

#[test]
fn disk_image_of_a_release_keeps_its_volumes() {
    isolated(|| {
        for (number, release) in (1..).zip(releases_with("disk.tar.gz")) {
            let lab = Lab::new(PROGRAM);
            let spec = NodeSpec {
                cluster: "labo".to_owned(),
                ..lab.spec(number, "grumpy")
            };
            let spec = with_k3s(spec).with("limits", "disk = \"2G\"");
            let mut node = lab.node(&lab.home(number), spec);
            unpack(&release.join("disk.tar.gz"), &node.spec.storage);
            start_ready(&mut node);
            let note = node.exec(&["cat", "/var/lib/rancher/k3s/storage/pvc-1/note"]);
            assert_eq!(note.as_deref(), Ok("kept\n"));
            // The next release's node has the same config file, and another identity.
            let identity_record = node.config.with_extension("toml.identity");
            stop_node(node);
            std::fs::remove_file(identity_record).unwrap();
        }
    });
}

//! Paths that an annotation or a `CACHEDIR.TAG` excludes.

use std::fs;

use hepto_tests::{isolated_for, minutes};
use serde_json::json;

use super::application::DATA;
use super::fixture::Cluster;

const EXCLUDE: &str = "hepto-node/backup-exclude";
const FILES: [&str; 3] = [
    "media/local/file",
    "media/remote_content/file",
    "thumbnails/file",
];

fn write(cluster: &Cluster, content: &str) {
    for file in FILES.map(|path| cluster.directory(DATA).join(path)) {
        fs::create_dir_all(file.parent().expect("a parent")).expect("create a directory");
        fs::write(file, content).expect("write a file");
    }
}

fn read(cluster: &Cluster) -> [String; 3] {
    let directory = cluster.directory(DATA);
    FILES.map(|path| fs::read_to_string(directory.join(path)).unwrap_or_default())
}

#[test]
fn excluded_paths_survive_a_restore_and_start_empty_after_a_move() {
    isolated_for(minutes(5), || {
        let cluster = Cluster::start();
        cluster.deploy(&json!({ "hepto-node/backup-interval": "7d" }), &["data"]);
        cluster.wait_for_backups(DATA, &["mars", "pluto"]);
        cluster.annotate(DATA, EXCLUDE, "../media");
        cluster.wait_for_problem(EXCLUDE, true);
        cluster.annotate(DATA, EXCLUDE, "/media/remote_*");
        cluster.wait_for_problem(EXCLUDE, false);
        write(&cluster, "old");
        let tag = cluster.directory(DATA).join("thumbnails/CACHEDIR.TAG");
        fs::write(tag, "Signature: 8a477f597d28d172789f06886806bc55").unwrap();
        cluster.run("backup blog");

        write(&cluster, "new");
        cluster.run("restore blog --yes");
        assert_eq!(read(&cluster), ["old", "new", "new"]);

        let warnings = cluster.run("move blog pluto --yes")["warnings"].to_string();
        let expected = "start EMPTY: media/remote_*, thumbnails in blog/data";
        assert!(warnings.contains(expected), "{warnings}");
        assert_eq!(read(&cluster), ["old", "", ""]);
        assert!(
            cluster
                .directory(DATA)
                .join("media/remote_content")
                .is_dir()
        );

        // The new primary excludes them too, until the annotations change.
        let count = || {
            cluster.run("backup blog");
            let listing = cluster.run("files blog/data --recursive").to_string();
            FILES.iter().filter(|path| listing.contains(**path)).count()
        };
        write(&cluster, "moved");
        assert_eq!(count(), 1);
        cluster.annotate(DATA, EXCLUDE, "");
        cluster.annotate(DATA, "hepto-node/backup-caches", "true");
        assert_eq!(count(), 3);
        cluster.stop();
    });
}

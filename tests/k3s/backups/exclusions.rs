//! Paths that an annotation or a `CACHEDIR.TAG` excludes.

use std::fs;

use hepto_tests::{isolated_for, minutes, until};
use serde_json::json;

use super::OPERATION_TIMEOUT;
use super::application::DATA;
use super::fixture::Cluster;

const EXCLUDE: &str = "hepto-node/backup-exclude";
const CACHES: &str = "hepto-node/backup-caches";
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
fn excluded_paths_survive_a_restore_and_stay_behind_in_a_move() {
    isolated_for(minutes(10), || {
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
        let count = || {
            cluster.run("backup blog");
            let listing = cluster.run("files blog/data --recursive").to_string();
            FILES.iter().filter(|path| listing.contains(**path)).count()
        };
        assert_eq!(count(), 2);
        cluster.annotate(DATA, CACHES, "false");
        assert_eq!(count(), 1);

        write(&cluster, "new");
        cluster.run("restore blog --yes");
        assert_eq!(read(&cluster), ["old", "new", "new"]);

        let former = cluster.directory(DATA).with_added_extension("old-1");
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
        write(&cluster, "moved");
        assert_eq!(count(), 1);
        cluster.wait_for_problem("venus keeps the excluded paths", true);
        until(
            OPERATION_TIMEOUT,
            "only the excluded files are left",
            || FILES.map(|path| former.join(path).exists()) == [false, true, true],
        );

        let second = cluster.directory(DATA).with_added_extension("old-2");
        cluster.run("move blog venus --yes");
        assert_eq!(read(&cluster), ["moved", "new", "new"]);
        // Otherwise the master learns of the next backup only at its next poll, minutes later.
        cluster.run("backup blog");
        until(OPERATION_TIMEOUT, "the emptied directory is gone", || {
            !former.exists()
        });
        cluster.wait_for_problem("pluto keeps the excluded paths", true);
        assert!(second.join(FILES[1]).exists());
        cluster.run("discard blog/data --yes");
        until(OPERATION_TIMEOUT, "the discarded files are gone", || {
            !second.exists()
        });
        cluster.wait_for_problem("keeps the excluded paths", false);

        cluster.annotate(DATA, EXCLUDE, "");
        cluster.annotate(DATA, CACHES, "true");
        assert_eq!(count(), 3);
        cluster.stop();
    });
}

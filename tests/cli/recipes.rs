//! The guides' shell recipes, run from the page: when a step fails, the recipe fails and earlier
//! data stays intact.
//!
//! `tar`, `age` and `jq` are the real programs. Scripts replace `systemctl`, `podman`,
//! `kubectl` and `hepto-node`. `tests/k3s/backups/disaster.rs` runs the recipes for volumes.
//! `documents.rs` checks that the French guides have the same code blocks.

use std::fs;
use std::path::PathBuf;
use std::process::{Command, Output};

use tempfile::TempDir;

use super::documents::{files, read, root};
use super::{hepto, text};

/// Returns the only code block of a guide that contains `marker`.
fn recipe(guide: &str, marker: &str) -> String {
    let page = read(&root().join("docs").join(guide));
    let blocks = page.split("```").skip(1).step_by(2);
    let found: Vec<&str> = blocks.filter(|block| block.contains(marker)).collect();
    assert_eq!(found.len(), 1, "{guide}: blocks with {marker:?}");
    found[0].to_owned()
}

/// A directory that is the machine's file system and the working directory of a recipe.
struct Machine {
    root: TempDir,
    /// The public half of `operator.key`.
    recipient: String,
}

impl Machine {
    fn new() -> Machine {
        let root = tempfile::tempdir().expect("a directory");
        let key = root.path().join("operator.key");
        let generated = hepto(&["keys", "generate", "operator", "--out", text(&key)]);
        let line = String::from_utf8_lossy(&generated.stdout);
        let recipient = line.split('"').nth(1).expect("a recipient").to_owned();
        let machine = Machine { root, recipient };
        machine.program("systemctl", r#"echo "$1" >>systemctl.log"#);
        machine
    }

    fn path(&self, name: &str) -> PathBuf {
        self.root.path().join(name)
    }

    fn write(&self, name: &str, content: &str) {
        let path = self.path(name);
        fs::create_dir_all(path.parent().expect("a parent")).expect("a directory");
        fs::write(path, content).expect("a file");
    }

    fn read(&self, name: &str) -> String {
        read(&self.path(name))
    }

    /// Replaces a program by a shell script.
    fn program(&self, name: &str, script: &str) {
        self.write("script", &format!("#!/bin/sh\n{script}\n"));
        // Installed by another process: a file that this one wrote may still be open in a fork of
        // another test (ETXTBSY).
        self.succeeds(&format!("install -D script bin/{name}"));
    }

    /// Runs a block as if it was pasted into a shell: without `-e`.
    fn run(&self, block: &str) -> Output {
        let mut block = block.replace("age1...", &self.recipient);
        for directory in ["/srv", "/etc/hepto", "/var/lib/rancher"] {
            block = block.replace(directory, text(&self.path(&directory[1..])));
        }
        let path = std::env::var("PATH").expect("a search path");
        Command::new("bash")
            .args(["-c", &block])
            .current_dir(self.root.path())
            .env("PATH", format!("{}:{path}", self.path("bin").display()))
            .output()
            .expect("bash starts")
    }

    fn succeeds(&self, block: &str) -> String {
        let output = self.run(block);
        assert!(output.status.success(), "{block}\n{output:?}");
        String::from_utf8_lossy(&output.stdout).into_owned()
    }

    fn fails(&self, block: &str) {
        let output = self.run(block);
        assert!(!output.status.success(), "{block}\n{output:?}");
    }
}

#[test]
fn failed_restore_starts_no_master_and_keeps_the_key() {
    for (guide, marker) in [
        ("recover/lost-node.md", "master restore"),
        ("backups/restore.md", "master restore"),
    ] {
        let machine = Machine::new();
        machine.program("hepto-node", "exit 1");
        machine.write("systemctl.log", "");
        machine.fails(&recipe(guide, marker));
        assert_eq!(machine.read("systemctl.log").replace("stop\n", ""), "");
        assert!(machine.path("operator.key").exists(), "for the retry");
    }
}

#[test]
fn failed_dump_keeps_the_previous_dump() {
    for program in ["pg_dump", "mariadb-dump"] {
        let dump = recipe("apps/import-and-export.md", program);
        let machine = Machine::new();
        machine.program("hepto-node", "echo complete");
        machine.succeeds(&dump);
        machine.program("hepto-node", "echo partial; exit 1");
        machine.fails(&dump);
        assert_eq!(machine.read("dump.sql"), "complete\n");
    }
}

#[test]
fn unreadable_snapshot_keeps_the_existing_config() {
    let extract = recipe("recover/lost-node.md", "tar xzO");
    let machine = Machine::new();
    machine.write("etc/hepto/grumpy.toml", "edited");
    machine.write("grumpy.age", "not a snapshot");
    machine.fails(&extract);
    assert_eq!(machine.read("etc/hepto/grumpy.toml"), "edited");
    machine.write("node.toml", "from the snapshot");
    machine.succeeds("tar cz node.toml | age -r age1... >grumpy.age");
    machine.succeeds(&extract);
    assert_eq!(machine.read("etc/hepto/grumpy.toml"), "from the snapshot");
}

#[test]
fn default_config_does_not_replace_an_edited_one() {
    let machine = Machine::new();
    machine.program("hepto-node", "echo default");
    machine.write("etc/hepto/grumpy.toml", "edited");
    machine.fails(&recipe("cluster/manual-setup.md", "config default"));
    assert_eq!(machine.read("etc/hepto/grumpy.toml"), "edited");
}

#[test]
fn failed_export_keeps_the_previous_export() {
    let export = recipe("cluster/from-podman.md", "kinds=");
    let machine = Machine::new();
    let objects = r#"{"items":[{"kind":"Namespace","metadata":{"name":"blog"}}]}"#;
    machine.program("kubectl", &format!("echo '{objects}'"));
    machine.succeeds(&export);
    machine.program("kubectl", "exit 1");
    machine.fails(&export);
    assert!(machine.read("before.json").contains("blog"));
}

#[test]
fn failed_volume_copy_fails_the_migration() {
    let copy = recipe("cluster/from-podman.md", "cp -a");
    let machine = Machine::new();
    machine.write("srv/grumpy.podman/storage/pvc-1_blog_data/post", "hello");
    machine.write("srv/grumpy/rancher/storage/pvc-2_blog_data/post", "");
    machine.succeeds(&copy);
    machine.program("cp", "exit 1");
    machine.fails(&copy);
}

#[test]
fn data_of_a_running_pod_is_neither_moved_nor_deleted() {
    let machine = Machine::new();
    machine.program("podman", "exit 125");
    machine.write("srv/grumpy/data", "");
    machine.fails(&recipe("cluster/from-podman.md", "podman pod stop"));
    assert!(machine.path("srv/grumpy/data").exists());
    machine.write("srv/grumpy.podman/data", "");
    machine.fails(&recipe("cluster/from-podman.md", "podman pod rm"));
    assert!(machine.path("srv/grumpy.podman/data").exists());
}

#[test]
fn node_restarts_only_after_its_backups_are_copied_with_their_marker() {
    let copy = recipe("host/storage.md", "cp -a").replace("/mnt/usb/hepto", "usb");
    let machine = Machine::new();
    machine.fails(&copy);
    assert_eq!(machine.read("systemctl.log"), "stop\n");
    machine.write("srv/grumpy/backups/.hepto-store", "marker");
    machine.succeeds(&copy);
    assert_eq!(machine.read("usb/.hepto-store"), "marker");
    assert_eq!(machine.read("systemctl.log"), "stop\nstop\nstart\n");
}

#[test]
fn volume_image_is_mounted_only_after_the_node_stops() {
    let mount = recipe("host/storage.md", "mount -o loop");
    let machine = Machine::new();
    machine.write("srv/grumpy/rancher/storage/volumes.img", "");
    machine.program("mount", "echo mounted");
    assert_eq!(machine.succeeds(&mount), "mounted\n");
    machine.program("systemctl", "exit 1");
    assert!(machine.run(&mount).stdout.is_empty());
}

/// The shell truncates the target of `>` before the command runs, so a command that fails leaves an
/// empty file.
#[test]
fn no_recipe_redirects_into_a_file_that_may_exist() {
    let mut checked = 0;
    let mut unsafe_lines = Vec::new();
    let docs = root().join("docs");
    let folders = [
        "start", "host", "cluster", "apps", "backups", "recover", "fr",
    ];
    for page in folders
        .iter()
        .flat_map(|folder| files(&docs.join(folder), "md"))
    {
        let page_text = read(&page);
        // Blocks that name a language are not shell commands.
        let blocks = page_text.split("```").skip(1).step_by(2);
        let shell = blocks.filter(|block| block.starts_with('\n'));
        let prose = page_text.split("```").step_by(2);
        let inline = prose.flat_map(|part| part.split('`').skip(1).step_by(2));
        let inline = inline.filter(|code| code.starts_with("hepto-node "));
        for line in shell.flat_map(str::lines).chain(inline) {
            for target in line.split(" >").skip(1) {
                let target = target.trim_start().split([' ', '\'']).next().unwrap();
                let is_safe = target.starts_with(['>', '&'])
                    || target == "/dev/null"
                    || target.ends_with(".new")
                    || line.contains("noclobber");
                checked += 1;
                if !is_safe {
                    unsafe_lines.push(format!("{}: {line}", page.display()));
                }
            }
        }
    }
    assert!(checked > 10, "only {checked} redirections were found");
    assert!(
        unsafe_lines.is_empty(),
        "write to FILE.new, then `&& mv`:\n{}",
        unsafe_lines.join("\n")
    );
}

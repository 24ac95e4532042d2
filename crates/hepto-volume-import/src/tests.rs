//! Imports what the system's tar writes, restores it, and compares the files.

use std::io;
use std::process::Command;
use std::sync::atomic::{AtomicUsize, Ordering};

use hepto_diagnostic::Code;
use hepto_restic::format::Node;
use hepto_restic::{Directory, FileType, RestoreRequest, SnapshotPath, create_repository, restore};
use rustix::fs::XattrFlags;
use tempfile::TempDir;

use super::*;

const FILES: &str = r#"mkdir -p source/a/b source/empty; cd source
    long=$(printf 'n%.0s' $(seq 90)); mkdir $long; echo long >$long/$long
    echo one >a/one; ln a/one two; : >a/b/zero; echo latin >"$(printf 'caf\351')"
    ln -s ../outside link; mkfifo fifo; chmod 2750 a; chmod 4755 a/one
    for block in 1 40 80 120 160 600; do echo $block | dd of=sparse bs=4096 seek=$block; done
    truncate -s 4M sparse; find . -exec touch -h -d @1000000000 {} +"#;

struct Fixture {
    directory: TempDir,
    storage: Arc<MeteredStorage>,
    password: Password,
}

/// Fails like a lost connection once it has used up its bytes.
struct MeteredStorage {
    files: Directory,
    allowance: AtomicUsize,
}

impl Storage for MeteredStorage {
    fn list(&self, kind: FileType) -> io::Result<Vec<(Id, u32)>> {
        self.files.list(kind)
    }

    fn read(&self, kind: FileType, id: &Id) -> io::Result<Vec<u8>> {
        self.files.read(kind, id)
    }

    fn read_range(&self, kind: FileType, id: &Id, offset: u32, length: u32) -> io::Result<Vec<u8>> {
        self.files.read_range(kind, id, offset, length)
    }

    fn create(&self, kind: FileType, id: &Id, data: &[u8]) -> io::Result<()> {
        if self.allowance.fetch_sub(data.len(), Ordering::Relaxed) < data.len() {
            let error = diagnostic!(E_IMPORT_CONNECTION::master, error = "reset");
            return Err(io::Error::other(error));
        }
        self.files.create(kind, id, data)
    }
}

impl Fixture {
    fn new(script: &str) -> Fixture {
        let directory = tempfile::tempdir().unwrap();
        let fixture = Fixture {
            storage: Arc::new(MeteredStorage {
                files: Directory::new(directory.path().join("repository")),
                allowance: usize::MAX.into(),
            }),
            password: Password::generate(),
            directory,
        };
        create_repository(&*fixture.storage, &fixture.password, 0).unwrap();
        fixture.shell(script);
        fixture
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    fn shell(&self, script: &str) -> String {
        let mut command = Command::new("sh");
        command.args(["-ec", script]).current_dir(&self.directory);
        let output = command.output().unwrap();
        assert!(output.status.success(), "{script}: {output:?}");
        String::from_utf8_lossy(&output.stdout).into_owned()
    }

    fn upload(&self, source: &Source) -> Result<Id, Diagnostic> {
        source.upload(self.storage.clone(), self.password.clone(), &mut drop)
    }

    fn scan(&self, name: &str, destination: &str) -> Result<Source, Diagnostic> {
        Source::scan(&self.path(name), Path::new(destination), None)
    }

    /// Imports into a new directory `claim`.
    fn import(&self, name: &str, destination: &str) -> Result<Id, Diagnostic> {
        let snapshot = self.upload(&self.scan(name, destination)?)?;
        self.shell("rm -rf claim");
        let request = RestoreRequest {
            storage: &*self.storage,
            password: &self.password,
            snapshot,
            target: &self.path("claim"),
            path: None,
            baseline: None,
            reserve: 0,
            exclusions: None,
        };
        restore(&request, &mut drop).unwrap();
        Ok(snapshot)
    }

    fn browse<'a>(&'a self, snapshot: Id, path: &'a str) -> SnapshotPath<'a> {
        SnapshotPath {
            storage: &*self.storage,
            password: &self.password,
            snapshot,
            path: Path::new(path),
        }
    }

    fn export(&self, snapshot: Id, path: &str) {
        let mut file = fs::File::create(self.path("archive")).unwrap();
        let files = self.browse(snapshot, path);
        files.export(&mut file, &mut drop).unwrap();
    }

    fn nodes(&self, snapshot: Id) -> Vec<Node> {
        let mut nodes = Vec::new();
        let listed = self.browse(snapshot, "").list(true, &mut |_, node| {
            nodes.push(node.clone());
            std::ops::ControlFlow::Continue(())
        });
        listed.unwrap();
        nodes
    }

    fn describe(&self, name: &str) -> String {
        self.shell(&format!(
            r"cd {name}; find . -mindepth 1 -printf '%p %M %n %U %T@ %l\n' -type f -exec cksum {{}} + | sort"
        ))
    }
}

#[test]
fn directory_and_every_archive_format_give_the_same_files() {
    let fixture = Fixture::new(FILES);
    let expected = fixture.describe("source");
    fixture.import("source", "").unwrap();
    assert_eq!(fixture.describe("claim"), expected);
    for options in [
        "--format=ustar .",
        "--format=gnu --sparse --gzip .",
        "--format=pax --sparse --xz *",
        "--sparse --no-recursion $(find . -type f) $(find . -depth ! -type f)",
    ] {
        fixture.shell(&format!("cd source; tar -cf ../archive {options}"));
        fixture.import("archive", "").unwrap();
        assert_eq!(fixture.describe("claim"), expected, "{options}");
    }
    let plain = fs::File::open(fixture.path("archive")).unwrap();
    fs::write(fixture.path("zstd"), zstd::encode_all(plain, 1).unwrap()).unwrap();
    fixture.import("zstd", "").unwrap();
    assert_eq!(fixture.describe("claim"), expected);
}

#[test]
fn import_is_the_inverse_of_export() {
    let fixture = Fixture::new(&format!("{FILES}; touch -d @-1.25 two"));
    let value = b"\0\n9 a=b\n";
    let file = fixture.path("source/sparse");
    rustix::fs::setxattr(file, "user.a=%", value, XattrFlags::empty()).unwrap();
    let snapshot = fixture.import("source", "").unwrap();
    fixture.export(snapshot, "");
    let nodes = fixture.nodes(fixture.import("archive", "").unwrap());
    assert_eq!(fixture.describe("claim"), fixture.describe("source"));
    let mut xattrs = nodes.iter().flat_map(|node| &node.xattrs);
    assert!(xattrs.any(|xattr| xattr.name == "user.a=%" && xattr.value == value));
    fixture.shell("test $(stat -c %a claim) = 777; test $(stat -c %b claim/sparse) -lt 8192");

    fixture.export(snapshot, "a/b");
    for (source, path, expected) in [
        ("archive", "a/b", "claim/a/b/zero\n"),
        ("archive", "old", "claim/old/a/b/zero\n"),
        ("source/a/b", "x/y", "claim/x/y/zero\n"),
    ] {
        fixture.import(source, path).unwrap();
        assert_eq!(fixture.shell("find claim -type f"), expected);
    }
}

#[test]
fn owner_applies_to_every_entry_and_clears_setuid() {
    let fixture = Fixture::new(FILES);
    let owner = Some("33:82".parse().unwrap());
    let source = Source::scan(&fixture.path("source"), Path::new("x/y"), owner).unwrap();
    let nodes = fixture.nodes(fixture.upload(&source).unwrap());
    assert_eq!(nodes.len(), 14);
    for node in nodes {
        assert_eq!((node.uid, node.gid, node.mode & 0o4000), (33, 82, 0));
    }
    assert_eq!("7".parse(), Ok(Owner { uid: 7, gid: 7 }));
    for invalid in ["www-data", "1:", "-1", "4294967295"] {
        assert!(invalid.parse::<Owner>().is_err(), "{invalid}");
    }
}

#[test]
fn unsafe_or_damaged_source_is_refused() {
    let fixture = Fixture::new("seq 900 >file; ln file hard; mkdir outside; ln -s ../outside link");
    for (script, expected) in [
        (
            "tar -cPf bad --transform=s,^,../outside/, file",
            "outside the claim",
        ),
        (
            "tar -cPf bad --transform=s,^,$PWD/outside/, file",
            "outside the claim",
        ),
        (
            "tar -cPf bad --transform=s,^,../,R file hard",
            "outside the claim",
        ),
        (
            "tar -cf bad --transform=s,file,link/x, link file",
            "not a directory",
        ),
        (
            "tar -cf bad --transform=s,file,link/x, file link",
            "not a directory",
        ),
        (
            "tar -cf bad --transform=s,^link,file/x, file link",
            "not a directory",
        ),
        (
            "tar -cf bad --transform=s,^link,., link file",
            "not a directory",
        ),
        (
            "tar -cf bad --transform=s,file,link/x,R link file hard",
            "hard link",
        ),
        ("tar -cf bad file; truncate -s 1024 bad", "truncated"),
        ("tar -cf bad link file; truncate -s 512 bad", "truncated"),
        ("tar -czf bad file; truncate -s -4 bad", "truncated"),
        ("tar -c file >bad; tar -c link >>bad", "after its end"),
        ("cp file bad", "checksum"),
        ("tar -cf bad -T /dev/null", "is empty"),
        ("mkdir bad", "is empty"),
        ("mkfifo bad", "pipe"),
        (":", "No such file"),
    ] {
        fixture.shell(&format!("rm -rf bad; {script}"));
        let error = fixture.import("bad", "").expect_err(script).to_string();
        assert!(error.contains(expected), "{script}: {error}");
    }
    assert_eq!(fixture.shell("ls outside"), "");
}

#[test]
fn upload_resumes_within_a_file() {
    let fixture = Fixture::new("mkdir source; head -c 44M /dev/urandom >source/large");
    fixture.storage.allowance.store(38 << 20, Ordering::Relaxed);
    let error = fixture.import("source", "").unwrap_err();
    assert_eq!(error.code(), Code::E_IMPORT_CONNECTION);
    // A change in the part that has arrived is not missed.
    fixture.shell("echo new | dd of=source/large conv=notrunc");
    fixture.storage.allowance.store(38 << 20, Ordering::Relaxed);
    fixture.import("source", "").unwrap();
    fixture.shell("cmp source/large claim/large");
}

#[test]
fn change_of_the_source_is_detected() {
    for name in ["source", "archive"] {
        let fixture = Fixture::new("mkdir source; echo 1 >source/file; tar -cf archive source");
        let fingerprint = || fixture.scan(name, "").unwrap().summary.fingerprint();
        let source = fixture.scan(name, "").unwrap();
        assert_eq!(source.summary.fingerprint(), fingerprint());
        let mut append = |_| drop(fixture.shell("echo 2 | tee -a source/file archive"));
        let result = source.upload(
            fixture.storage.clone(),
            fixture.password.clone(),
            &mut append,
        );
        assert!(result.unwrap_err().to_string().contains("has changed"));
        assert_ne!(source.summary.fingerprint(), fingerprint());
    }
}

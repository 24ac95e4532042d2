use std::os::unix::fs::{FileExt, FileTypeExt, PermissionsExt};

use rustix::fs::{XattrFlags, lgetxattr, lremovexattr, lsetxattr};

use super::*;

#[test]
fn copy_preserves_metadata_links_and_holes() {
    let temp = tempfile::tempdir().unwrap();
    let from = temp.path().join("from");
    let to = temp.path().join("to");
    fs::create_dir_all(from.join("layer/bin")).unwrap();
    let file = from.join("layer/bin/ping");
    fs::write(&file, "x").unwrap();
    fs::set_permissions(&file, fs::Permissions::from_mode(0o4751)).unwrap();
    lsetxattr(&file, "user.origin", b"image", XattrFlags::empty()).unwrap();
    fs::hard_link(&file, from.join("layer/ping6")).unwrap();
    symlink("bin/ping", from.join("layer/link")).unwrap();
    let sparse = File::create(from.join("database")).unwrap();
    sparse.write_all_at(b"end", 64 << 20).unwrap();
    mknodat(
        CWD,
        from.join("pipe"),
        FileType::Fifo,
        Mode::from_raw_mode(0o600),
        0,
    )
    .unwrap();

    let progress = Progress::default();
    let device = fs::metadata(&from).unwrap().dev();
    progress.begin(size(&from, device).unwrap());
    Copier::new(&progress).copy(&from, &to).unwrap();

    let [old, new] = [&from, &to].map(|root| fs::metadata(root.join("layer/bin/ping")).unwrap());
    assert_eq!(new.mode(), old.mode());
    assert_eq!(
        (new.mtime(), new.mtime_nsec()),
        (old.mtime(), old.mtime_nsec())
    );
    assert_eq!(
        fs::metadata(to.join("layer/ping6")).unwrap().ino(),
        new.ino()
    );
    let mut value = [0; 16];
    let length = lgetxattr(to.join("layer/bin/ping"), "user.origin", &mut value[..]).unwrap();
    assert_eq!(&value[..length], b"image");
    assert_eq!(
        fs::read_link(to.join("layer/link")).unwrap(),
        Path::new("bin/ping")
    );
    let database = fs::metadata(to.join("database")).unwrap();
    assert_eq!(database.len(), (64 << 20) + 3);
    assert!(
        database.blocks() < 1000,
        "the hole was filled: {}",
        database.blocks()
    );
    assert!(fs::read(to.join("database")).unwrap().ends_with(b"\0end"));
    assert!(
        fs::symlink_metadata(to.join("pipe"))
            .unwrap()
            .file_type()
            .is_fifo()
    );
    let (done, all) = progress.bytes().unwrap();
    assert_eq!(done, all);
}

#[test]
fn cancelled_copy_fails() {
    let temp = tempfile::tempdir().unwrap();
    fs::create_dir(temp.path().join("from")).unwrap();
    let progress = Progress::default();
    progress.cancel();
    let copied = Copier::new(&progress).copy(&temp.path().join("from"), &temp.path().join("to"));
    assert!(
        copied
            .unwrap_err()
            .to_string()
            .contains("the node is stopping")
    );
}

/// Two trees, and the state of the copy between them.
struct Trees {
    temp: tempfile::TempDir,
    state: Copied,
}

impl Trees {
    fn new(files: &[&str]) -> io::Result<Trees> {
        let trees = Trees {
            temp: tempfile::tempdir()?,
            state: Copied::default(),
        };
        for name in files {
            let path = trees.source(name);
            fs::create_dir_all(folder(&path))?;
            fs::write(path, name)?;
        }
        Ok(trees)
    }

    fn source(&self, name: &str) -> PathBuf {
        self.temp.path().join("from").join(name)
    }

    fn target(&self, name: &str) -> PathBuf {
        self.temp.path().join("to").join(name)
    }

    /// Runs a pass that trusts recent files too, and returns the bytes that it read.
    fn update(&mut self) -> io::Result<u64> {
        let progress = Progress::default();
        let mut copier = Copier::new(&progress);
        copier.update(&self.source(""), &self.target(""), &mut self.state)?;
        // The next change needs another timestamp.
        std::thread::sleep(std::time::Duration::from_millis(20));
        Ok(copier.read_bytes())
    }
}

#[test]
fn later_pass_reads_only_changed_files_even_in_a_fenced_volume() {
    let mut trees = Trees::new(&["volume/large", "volume/db"]).unwrap();
    assert_eq!(trees.update().unwrap(), 21);
    let db = File::options()
        .write(true)
        .open(trees.source("volume/db"))
        .unwrap();
    let modified = db.metadata().unwrap().modified().unwrap();
    db.write_all_at(b"V", 0).unwrap();
    db.set_modified(modified).unwrap();
    fs::rename(trees.source("volume"), trees.source("volume.fenced")).unwrap();
    fs::write(trees.source("volume"), "").unwrap();
    assert_eq!(trees.update().unwrap(), 9);
    assert_eq!(
        fs::read(trees.target("volume.fenced/db")).unwrap(),
        b"Volume/db"
    );
    assert!(trees.target("volume.fenced/large").is_file() && trees.target("volume").is_file());
}

#[test]
fn later_pass_follows_deletions_links_holes_and_attributes() {
    let mut trees = Trees::new(&["a", "deleted/file", "sparse", "marked", "retyped/file"]).unwrap();
    fs::hard_link(trees.source("a"), trees.source("b")).unwrap();
    lsetxattr(
        trees.source("marked"),
        "user.old",
        b"1",
        XattrFlags::empty(),
    )
    .unwrap();
    trees.update().unwrap();
    fs::remove_file(trees.source("a")).unwrap();
    fs::write(trees.source("a"), "new").unwrap();
    for name in ["deleted", "retyped"] {
        fs::remove_dir_all(trees.source(name)).unwrap();
    }
    symlink("a", trees.source("retyped")).unwrap();
    File::create(trees.source("sparse"))
        .unwrap()
        .set_len(8192)
        .unwrap();
    lremovexattr(trees.source("marked"), "user.old").unwrap();
    trees.update().unwrap();
    let read = |name| fs::read(trees.target(name)).unwrap();
    assert_eq!(read("retyped"), b"new");
    assert_eq!(read("b"), b"a");
    assert_eq!(read("sparse"), [0; 8192]);
    assert!(!trees.target("deleted").exists());
    assert!(lgetxattr(trees.target("marked"), "user.old", &mut [0_u8; 8][..]).is_err());
}

#[test]
fn resumed_copy_repairs_what_a_power_cut_has_damaged() {
    let mut trees = Trees::new(&["file"]).unwrap();
    trees.update().unwrap();
    fs::write(trees.target("file"), [0; 4]).unwrap();
    trees.state = Copied::default();
    trees.update().unwrap();
    assert_eq!(fs::read(trees.target("file")).unwrap(), b"file");
}

#[test]
fn file_that_changed_just_before_a_live_pass_is_read_again() {
    let mut trees = Trees::new(&["file"]).unwrap();
    let progress = Progress::default();
    let mut copier = Copier::new(&progress);
    copier.is_live = true;
    copier
        .update(&trees.source(""), &trees.target(""), &mut trees.state)
        .unwrap();
    assert_eq!(trees.update().unwrap(), 4);
}

use std::os::unix::fs::PermissionsExt;

use hepto_diagnostic::Code;
use rustix::mount::{MountFlags, MountPropagationFlags, mount, mount_change, mount_remount};
use rustix::thread::{UnshareFlags, unshare_unsafe};

use super::*;

fn store() -> (tempfile::TempDir, PeerStoreFile) {
    let directory = tempfile::tempdir().unwrap();
    let store = PeerStoreFile::open(&directory.path().join("mesh")).unwrap();
    (directory, store)
}

/// Returns the content that the next start would read.
fn reopen_and_read(store: &PeerStoreFile) -> Option<Vec<u8>> {
    PeerStoreFile::open(&store.directory)
        .unwrap()
        .read()
        .unwrap()
}

#[test]
fn written_content_is_read_back() {
    let (_directory, mut store) = store();
    assert_eq!(store.read().unwrap(), None);
    store.write(b"one".into()).unwrap();
    store.write(b"two".into()).unwrap();
    assert_eq!(reopen_and_read(&store).unwrap(), b"two");
    let mode = |path: &Path| fs::metadata(path).unwrap().permissions().mode() & 0o777;
    assert_eq!(mode(&store.directory), 0o700);
    assert_eq!(mode(&store.path()), 0o600);
}

#[test]
fn crash_during_write_keeps_previous_version() {
    let (_directory, mut store) = store();
    store.write(b"whole".into()).unwrap();
    fs::write(store.directory.join(".book.new"), b"ha").unwrap();
    assert_eq!(reopen_and_read(&store).unwrap(), b"whole");
    store.write(b"next".into()).unwrap();
    assert_eq!(reopen_and_read(&store).unwrap(), b"next");
    assert!(!store.directory.join(".book.new").exists());
}

#[test]
fn corrupt_file_is_quarantined() {
    let (_directory, mut store) = store();
    store.write(b"corrupt".into()).unwrap();
    let quarantined = store.quarantine().unwrap();
    assert_eq!(store.read().unwrap(), None);
    assert_eq!(fs::read(quarantined).unwrap(), b"corrupt");
    store.write(b"corrupt".into()).unwrap();
    assert_eq!(reopen_and_read(&store).unwrap(), b"corrupt");
}

#[test]
fn unchanged_content_is_not_rewritten() {
    let (_directory, mut store) = store();
    store.write(b"same".into()).unwrap();
    fs::write(store.path(), b"marker").unwrap();
    store.write(b"same".into()).unwrap();
    assert_eq!(reopen_and_read(&store).unwrap(), b"marker");
}

/// Runs `test` on a tmpfs of `size` bytes, in a mount namespace that is private to its thread.
fn on_tmpfs(size: u32, test: impl FnOnce(&Path) + Send) {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path();
    std::thread::scope(|scope| {
        let run = scope.spawn(move || {
            // SAFETY: a new mount namespace only changes path resolution for this thread, which has
            // not opened any files yet.
            #[allow(unsafe_code)]
            let unshared = unsafe { unshare_unsafe(UnshareFlags::NEWNS) };
            unshared.expect("this test creates a mount namespace and needs root");
            let private = MountPropagationFlags::PRIVATE | MountPropagationFlags::REC;
            mount_change("/", private).unwrap();
            let options = std::ffi::CString::new(format!("size={size}")).unwrap();
            mount(
                "tmpfs",
                path,
                "tmpfs",
                MountFlags::empty(),
                options.as_c_str(),
            )
            .unwrap();
            test(path);
        });
        if let Err(panic) = run.join() {
            std::panic::resume_unwind(panic);
        }
    });
}

#[test]
fn as_root_full_disk_is_reported_and_keeps_previous_version() {
    on_tmpfs(64 * 1024, |path| {
        let mut store = PeerStoreFile::open(path).unwrap();
        store.write(b"older".into()).unwrap();
        let error = store.write(vec![7; 128 * 1024]).unwrap_err();
        assert_eq!(error.code(), Code::E_MESH_FILE_FULL);
        assert!(
            !path.join(".book.new").exists(),
            "the temporary file is removed"
        );
        assert_eq!(reopen_and_read(&store).unwrap(), b"older");
        // A write that fits succeeds again.
        store.write(b"newer".into()).unwrap();
        assert_eq!(reopen_and_read(&store).unwrap(), b"newer");
    });
}

#[test]
fn as_root_read_only_disk_fails_writes_but_not_reads() {
    on_tmpfs(64 * 1024, |path| {
        let mut store = PeerStoreFile::open(path).unwrap();
        store.write(b"older".into()).unwrap();
        mount_remount(path, MountFlags::RDONLY, c"").unwrap();
        assert_eq!(store.read().unwrap().unwrap(), b"older");
        assert_eq!(
            store.write(b"newer".into()).unwrap_err().code(),
            Code::E_MESH_FILE_READONLY
        );
        let new = PeerStoreFile::open(&path.join("new")).unwrap_err();
        assert_eq!(new.code(), Code::E_MESH_FILE_READONLY);
    });
}

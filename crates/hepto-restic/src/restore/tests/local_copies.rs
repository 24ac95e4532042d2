//! Restores beside a former directory of the volume.

use super::*;
use crate::restore::restore_with_copies;

#[test]
fn only_what_a_diverged_copy_lacks_is_downloaded_and_the_copy_stays() {
    const CHUNK: usize = 16_384;
    let fixture = Fixture::new();
    fixture.write("a/b/database", noise(1, 64 * CHUNK));
    fixture.write("photo", noise(2, 1_000_001));
    fixture.write("linked/file", noise(3, CHUNK));
    fixture.write("pipe", noise(4, CHUNK));
    let (snapshot, expected) = fixture.back_up(START);

    let path = |name: &str| fixture.data.join(name);
    let database = File::options().write(true).open(path("a/b/database"));
    database.unwrap().write_all_at(b"diverged", 5).unwrap();
    fixture.write("new", "diverged");
    // Neither a symbolic link nor a FIFO is opened.
    fs::rename(path("linked"), path("elsewhere")).unwrap();
    symlink("elsewhere", path("linked")).unwrap();
    fs::remove_file(path("pipe")).unwrap();
    mknod(&path("pipe"), FileType::Fifo, 0);
    let diverged = listing(&fixture.data);

    let target = &target(&fixture);
    let copies = [path("missing"), fixture.data.clone()];
    let report = in_place(&fixture, snapshot, None, |request| {
        restore_with_copies(&RestoreRequest { target, ..*request }, &copies, &mut drop)
    });
    assert_eq!(report.unwrap().downloaded_bytes / CHUNK as u64, 3);
    assert_eq!(listing(target), expected);
    assert_eq!(listing(&fixture.data), diverged);
}

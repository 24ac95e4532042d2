//! What is mounted where, as `/proc/self/mountinfo` says it (proc_pid_mountinfo(5)).

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::path::PathBuf;

/// One line.
#[derive(Debug, PartialEq, Eq)]
pub struct Mount<'a> {
    /// `MAJOR:MINOR`. With btrfs and others it is that of no disk.
    pub device: &'a str,
    /// Which folder of the file system is shown.
    pub root: PathBuf,
    /// Where.
    pub point: PathBuf,
    /// The type of the file system.
    pub kind: &'a str,
    /// What was mounted, such as `/dev/sda1`.
    pub source: PathBuf,
    /// Those of the file system, between commas.
    pub options: &'a str,
}

/// The mounts in the text of that file, in its order.
pub fn parse(text: &str) -> impl Iterator<Item = Mount<'_>> {
    text.lines().filter_map(|line| {
        let (head, tail) = line.split_once(" - ")?;
        let (mut head, mut tail) = (head.split(' ').skip(2), tail.split(' '));
        Some(Mount {
            device: head.next()?,
            root: unescape(head.next()?),
            point: unescape(head.next()?),
            kind: tail.next()?,
            source: unescape(tail.next()?),
            options: tail.next()?,
        })
    })
}

/// A path of the kernel's tables, in which spaces and the like stand as `\040`.
pub fn unescape(path: &str) -> PathBuf {
    let bytes = path.as_bytes();
    let mut plain = Vec::with_capacity(bytes.len());
    let mut at = 0;
    while at < bytes.len() {
        let code = path
            .get(at + 1..at + 4)
            .filter(|_| bytes[at] == b'\\')
            .and_then(|digits| u8::from_str_radix(digits, 8).ok());
        plain.push(code.unwrap_or(bytes[at]));
        at += if code.is_some() { 4 } else { 1 };
    }
    PathBuf::from(OsString::from_vec(plain))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_is_read_whatever_stands_before_its_dash() {
        let text =
            "31 1 8:1 /a /srv/my\\040disk rw shared:1 master:2 - ext4 /dev/sda1 rw,discard\n";
        let mount = Mount {
            device: "8:1",
            root: "/a".into(),
            point: "/srv/my disk".into(),
            kind: "ext4",
            source: "/dev/sda1".into(),
            options: "rw,discard",
        };
        assert_eq!(parse(text).collect::<Vec<_>>(), [mount]);
    }
}

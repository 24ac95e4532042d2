//! Parser for `/proc/self/mountinfo` (proc_pid_mountinfo(5)).

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::path::PathBuf;

/// One entry of the mount table.
#[derive(Debug, PartialEq, Eq)]
pub struct Mount<'a> {
    /// `MAJOR:MINOR`. For btrfs and some other file systems, this is not a real block device.
    pub device: &'a str,
    /// Directory of the file system that forms the root of this mount.
    pub root: PathBuf,
    /// Mount point, relative to the process's root directory.
    pub point: PathBuf,
    /// File system type, such as `ext4`.
    pub kind: &'a str,
    /// Mount source, such as `/dev/sda1`.
    pub source: PathBuf,
    /// Comma-separated superblock options.
    pub options: &'a str,
}

/// Parses the contents of a mountinfo file in order, skipping malformed lines.
pub fn parse(text: &str) -> impl Iterator<Item = Mount<'_>> {
    text.lines().filter_map(|line| {
        let (head, tail) = line.split_once(" - ")?;
        let mut head = head.split(' ').skip(2);
        let mut tail = tail.split(' ');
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

/// Decodes the octal escapes in a path from the kernel's tables, such as `\040` for a space.
pub fn unescape(path: &str) -> PathBuf {
    if !path.contains('\\') {
        return path.into();
    }
    let bytes = path.as_bytes();
    let mut unescaped = Vec::with_capacity(bytes.len());
    let mut at = 0;
    while at < bytes.len() {
        let code = path
            .get(at..at + 4)
            .and_then(|escape| escape.strip_prefix('\\'))
            .and_then(|digits| u8::from_str_radix(digits, 8).ok());
        unescaped.push(code.unwrap_or(bytes[at]));
        at += if code.is_some() { 4 } else { 1 };
    }
    PathBuf::from(OsString::from_vec(unescaped))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_line_with_optional_fields_and_escapes() {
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

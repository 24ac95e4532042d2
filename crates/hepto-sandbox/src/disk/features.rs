//! Names the file system features of an image that this machine does not support. They are no
//! damage: the image was created on a newer system.

use std::fmt;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;

use rustix::io::Errno;
use rustix::system::uname;

/// The start of an image, which includes the superblock of both XFS and ext4.
type Header = [u8; 2048];
/// The major and minor number of a Linux release.
type Version = (u32, u32);

/// A superblock field whose flags the kernel must know to mount the file system for writing.
struct Field {
    name: &'static str,
    /// From the start of the image, in bytes.
    offset: usize,
    decode: fn([u8; 4]) -> u32,
    /// The flags that Linux 4.18 knows.
    baseline: u32,
    /// The bit, name and first Linux version of each later flag.
    later: &'static [(u32, &'static str, Version)],
}

const XFS_BIGTIME_BIT: u32 = 3;
const XFS_INCOMPAT: Field = Field {
    name: "incompat",
    offset: 216,
    decode: u32::from_be_bytes,
    // This includes `needsrepair`, which does mean damage.
    baseline: 0x17,
    later: &[
        (XFS_BIGTIME_BIT, "bigtime", (5, 10)),
        (5, "nrext64", (5, 19)),
        (6, "exchange", (6, 10)),
        (7, "parent", (6, 10)),
        (8, "metadir", (6, 13)),
    ],
};

/// See `struct xfs_dsb`.
const XFS_FIELDS: [Field; 3] = [
    Field {
        name: "ro_compat",
        offset: 212,
        decode: u32::from_be_bytes,
        baseline: 0x7,
        later: &[(3, "inobtcount", (5, 10))],
    },
    XFS_INCOMPAT,
    Field {
        name: "log_incompat",
        offset: 220,
        decode: u32::from_be_bytes,
        baseline: 0,
        later: &[(0, "logged xattrs", (5, 19))],
    },
];

/// See `struct ext4_super_block`.
const EXT4_FIELDS: [Field; 2] = [
    Field {
        name: "incompat",
        offset: 0x460,
        decode: u32::from_le_bytes,
        baseline: 0x1_e7d6,
        later: &[(17, "casefold", (5, 2))],
    },
    Field {
        name: "ro_compat",
        offset: 0x464,
        decode: u32::from_le_bytes,
        baseline: 0x377f,
        // The flag `orphan_present`, which a power cut leaves set.
        later: &[(15, "verity", (5, 4)), (16, "orphan_file", (5, 15))],
    },
];

impl Field {
    fn flags(&self, header: &Header) -> u32 {
        (self.decode)([0, 1, 2, 3].map(|byte| header[self.offset + byte]))
    }

    /// Returns `None` if the kernel supports this flag.
    fn describe(&self, bit: u32, kernel: Version) -> Option<String> {
        let Some(&(_, name, since)) = self.later.iter().find(|flag| flag.0 == bit) else {
            return Some(format!("{} bit {bit}", self.name));
        };
        (kernel < since).then(|| format!("{name} (needs Linux {}.{})", since.0, since.1))
    }
}

/// The cause of a failed mount: a list of features, for a message.
#[derive(Debug)]
pub struct UnsupportedFeatures(String);

impl UnsupportedFeatures {
    /// Returns the list, if [`explain_mount_error`] has found any.
    pub fn of(error: &io::Error) -> Option<&str> {
        let features = error.get_ref()?.downcast_ref::<UnsupportedFeatures>()?;
        Some(&features.0)
    }
}

impl fmt::Display for UnsupportedFeatures {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "this kernel does not support {}", self.0)
    }
}

impl std::error::Error for UnsupportedFeatures {}

/// Replaces the error of mount(2) with [`UnsupportedFeatures`], if those are its cause.
///
/// Versions only explain a refusal, and never predict one: distributions backport features.
pub fn explain_mount_error(device: &Path, error: Errno) -> io::Error {
    // A superblock with a wrong checksum gets another error, so these flags are genuine.
    if error != Errno::INVAL {
        return error.into();
    }
    let Ok(header) = read_header(device) else {
        return error.into();
    };
    let kernel = parse_version(&uname().release().to_string_lossy());
    let features = unsupported(&header, kernel.unwrap_or_default());
    if features.is_empty() {
        return error.into();
    }
    io::Error::other(UnsupportedFeatures(features.join(", ")))
}

/// Whether an XFS image can store timestamps after 2038.
pub fn has_bigtime(image: &Path) -> io::Result<bool> {
    Ok(XFS_INCOMPAT.flags(&read_header(image)?) & (1 << XFS_BIGTIME_BIT) != 0)
}

/// Returns the features that e2fsck has refused, given its output in the C locale.
pub fn refused_by_e2fsck(output: &str) -> Option<String> {
    let (_, rest) = output.split_once("has unsupported feature(s):")?;
    let words = rest.lines().next()?.split_whitespace();
    let mut names: Vec<_> = words
        .map(|word| match word {
            "FEATURE_C10" => "fast_commit (needs e2fsprogs 1.46)",
            "FEATURE_C12" | "FEATURE_R16" => "orphan_file (needs e2fsprogs 1.47)",
            other => other,
        })
        .collect();
    names.sort_unstable();
    names.dedup();
    Some(names.join(", "))
}

fn read_header(path: &Path) -> io::Result<Header> {
    let mut header = [0; size_of::<Header>()];
    File::open(path)?.read_exact_at(&mut header, 0)?;
    Ok(header)
}

fn parse_version(release: &str) -> Option<Version> {
    let mut numbers = release.split(|c: char| !c.is_ascii_digit());
    Some((numbers.next()?.parse().ok()?, numbers.next()?.parse().ok()?))
}

/// Returns no fields unless the magic number is intact and, for XFS, the format has checksums.
fn fields(header: &Header) -> &'static [Field] {
    let xfs_version = header[101] & 0xf;
    if header.starts_with(b"XFSB") && xfs_version == 5 {
        &XFS_FIELDS
    } else if header[0x438..0x43a] == [0x53, 0xef] {
        &EXT4_FIELDS
    } else {
        &[]
    }
}

fn unsupported(header: &Header, kernel: Version) -> Vec<String> {
    let mut features = Vec::new();
    for field in fields(header) {
        let flags = field.flags(header) & !field.baseline;
        let bits = (0..u32::BITS).filter(|bit| flags & (1 << bit) != 0);
        features.extend(bits.filter_map(|bit| field.describe(bit, kernel)));
    }
    features
}

#[cfg(test)]
mod tests {
    use super::*;

    fn xfs_header(ro_compat: u32, incompat: u32) -> Header {
        let mut header = [0; size_of::<Header>()];
        header[..4].copy_from_slice(b"XFSB");
        header[100..102].copy_from_slice(&[0xbc, 0xa5]);
        header[212..216].copy_from_slice(&ro_compat.to_be_bytes());
        header[216..220].copy_from_slice(&incompat.to_be_bytes());
        header
    }

    #[test]
    fn only_features_newer_than_the_kernel_are_named() {
        // The defaults of Debian 13.
        let header = xfs_header(0xf, 0x2b);
        let on = |release| unsupported(&header, parse_version(release).unwrap()).join(", ");
        assert_eq!(on("6.1.0-40-amd64"), "");
        assert_eq!(on("5.19"), "");
        assert_eq!(on("5.10.0-36-cloud-amd64"), "nrext64 (needs Linux 5.19)");
        assert_eq!(
            on("4.18.0-553.el8_10.x86_64"),
            "inobtcount (needs Linux 5.10), bigtime (needs Linux 5.10), nrext64 (needs Linux 5.19)"
        );
    }

    #[test]
    fn future_features_are_named_by_their_bit() {
        let features = unsupported(&xfs_header(1 << 9, 1 << 31), (9, 0));
        assert_eq!(features, ["ro_compat bit 9", "incompat bit 31"]);
    }

    #[test]
    fn damage_is_no_feature() {
        let needs_repair = xfs_header(0x5, 0x13);
        assert!(unsupported(&needs_repair, (5, 10)).is_empty());
        assert!(unsupported(&[0xff; size_of::<Header>()], (5, 10)).is_empty());
    }

    #[test]
    fn orphan_file_is_named_in_the_output_of_an_old_e2fsck() {
        let output = "hepto has unsupported feature(s): FEATURE_C12 FEATURE_C20 FEATURE_R16\n\
                      e2fsck: Get a newer version of e2fsck!\n";
        let features = refused_by_e2fsck(output).unwrap();
        assert_eq!(features, "FEATURE_C20, orphan_file (needs e2fsprogs 1.47)");
        assert_eq!(refused_by_e2fsck("hepto: UNEXPECTED INCONSISTENCY"), None);
    }
}

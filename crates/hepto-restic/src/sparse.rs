//! Reads files that have holes, or that shrink meanwhile.

use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::unix::fs::FileExt;

use rustix::fs::{SeekFrom, seek};
use rustix::io::Errno;

/// Returns the first offset from `offset` on that is not in a hole, or the file's length.
pub(crate) fn next_data(file: &File, offset: u64) -> io::Result<u64> {
    match seek(file, SeekFrom::Data(offset)) {
        Err(Errno::NXIO) => Ok(file.metadata()?.len()),
        Err(Errno::INVAL) => Ok(offset),
        result => Ok(result?),
    }
}

/// Fills `buffer`, except at the end of the file.
pub(crate) fn read_block(file: &File, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
    let mut length = 0;
    while length < buffer.len() {
        match file.read_at(&mut buffer[length..], offset + length as u64) {
            Ok(0) => break,
            Ok(read) => length += read,
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(length)
}

/// Returns the next range from `offset` on that is not a hole. It is empty at the end of the file.
pub(crate) fn next_extent(file: &File, offset: u64) -> io::Result<(u64, u64)> {
    let from = next_data(file, offset)?;
    match seek(file, SeekFrom::Hole(from)) {
        Ok(to) => Ok((from, to)),
        Err(Errno::NXIO) => Ok((from, from)),
        Err(Errno::INVAL) => Ok((from, u64::MAX)),
        Err(error) => Err(error.into()),
    }
}

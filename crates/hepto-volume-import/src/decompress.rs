//! Opens an archive, and detects its compression by its first bytes.

use std::fs::File;
use std::io::{self, BufReader, Read};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use flate2::read::MultiGzDecoder;

/// The bytes of a tar archive.
pub enum Input {
    Plain(BufReader<File>),
    Compressed(BufReader<Box<dyn Read>>),
}

impl Input {
    pub fn open(path: &Path) -> io::Result<Input> {
        let file = File::open(path)?;
        let mut magic = [0; 6];
        file.read_exact_at(&mut magic, 0)?;
        let decoder: Box<dyn Read> = match magic {
            [0x1f, 0x8b, ..] => Box::new(MultiGzDecoder::new(file)),
            // pzstd starts with a skippable frame.
            [0x28, 0xb5, 0x2f, 0xfd, ..] | [0x50, 0x2a, 0x4d, 0x18, ..] => {
                Box::new(zstd::Decoder::new(file)?)
            }
            [0xfd, b'7', b'z', b'X', b'Z', 0] => Box::new(Filter::start("xz", file)?),
            [b'B', b'Z', b'h', _, b'1', b'A'] => Box::new(Filter::start("bzip2", file)?),
            _ => return Ok(Input::Plain(BufReader::new(file))),
        };
        Ok(Input::Compressed(BufReader::new(decoder)))
    }

    /// If the input ends earlier, the next read shows it.
    pub fn skip(&mut self, bytes: u64) -> io::Result<()> {
        match self {
            Input::Plain(file) => file.seek_relative(bytes.try_into().map_err(io::Error::other)?),
            Input::Compressed(data) => io::copy(&mut data.take(bytes), &mut io::sink()).map(drop),
        }
    }
}

impl Read for Input {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match self {
            Input::Plain(file) => file.read(buffer),
            Input::Compressed(data) => data.read(buffer),
        }
    }
}

/// A program that decompresses, as tar(1) runs it.
struct Filter {
    program: &'static str,
    child: Child,
}

impl Filter {
    fn start(program: &'static str, file: File) -> io::Result<Filter> {
        let mut command = Command::new(program);
        command.arg("-dc").stdin(file).stdout(Stdio::piped());
        let failed = |error| io::Error::other(format!("cannot run {program}: {error}"));
        let child = command.spawn().map_err(failed)?;
        Ok(Filter { program, child })
    }
}

impl Read for Filter {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let output = self.child.stdout.as_mut().expect("stdout is a pipe");
        let length = output.read(buffer)?;
        if length == 0 && !buffer.is_empty() && !self.child.wait()?.success() {
            return Err(io::Error::other(format!("{} has failed", self.program)));
        }
        Ok(length)
    }
}

impl Drop for Filter {
    fn drop(&mut self) {
        // It has usually exited already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

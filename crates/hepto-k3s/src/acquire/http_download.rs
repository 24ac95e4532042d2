//! Resumable HTTPS download into a partial file (RFC 9110, §13.1.5 and §14).

use std::fs::{self, File, OpenOptions};
use std::io::{self, ErrorKind, Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::Instant;

use hepto_base::atomic_file;
use hepto_diagnostic::{Code, Diagnostic, diagnostic};
use ureq::Agent;
use ureq::http::{HeaderMap, Response, StatusCode};

use super::{Cancel, Error, Timeouts, https_client};

/// Progress of one download.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Progress {
    /// Last segment of the URL.
    pub file: String,
    /// Bytes on disk, including those from previous attempts.
    pub done: u64,
    /// Total size in bytes, if the server reports it.
    pub total: Option<u64>,
}

impl Progress {
    /// Returns the completed percentage, if the total size is known.
    pub fn percent(&self) -> Option<u64> {
        let total = self.total.filter(|total| *total > 0)?;
        Some(self.done.min(total).saturating_mul(100) / total)
    }
}

impl std::fmt::Display for Progress {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let megabytes = |bytes: u64| bytes as f64 / 1e6;
        let Progress { file, done, total } = self;
        match (self.percent(), total) {
            (Some(percent), Some(total)) => {
                write!(f, "{file}: {percent} % of {:.1} MB", megabytes(*total))
            }
            _ => write!(f, "{file}: {:.1} MB", megabytes(*done)),
        }
    }
}

/// Context for downloading files.
pub struct Download<'a> {
    /// HTTP client.
    pub agent: &'a Agent,
    /// Limits for detecting a stalled transfer.
    pub timeouts: &'a Timeouts,
    /// Aborts the transfer.
    pub cancel: &'a Cancel,
    /// Called before each chunk.
    pub report: &'a dyn Fn(Progress),
}

/// Returns the path of the file that holds the partial file's validator. The server uses the
/// validator to check that the content is unchanged.
fn validator_path(partial: &Path) -> PathBuf {
    partial.with_extension("etag")
}

/// Removes a partial file and its validator.
pub fn discard(partial: &Path) -> Result<(), Error> {
    for path in [validator_path(partial), partial.to_owned()] {
        atomic_file::remove(&path).map_err(|error| Error::disk("remove", &path, error))?;
    }
    Ok(())
}

impl Download<'_> {
    /// Downloads a small text file.
    ///
    /// # Errors
    /// Fails on network and HTTP errors, or if the file exceeds `max_bytes`.
    pub fn text(&self, url: &str, max_bytes: u64) -> Result<String, Error> {
        let mut response = self.send(url, None)?;
        if response.status() != StatusCode::OK {
            return Err(status_error(url, response.status()));
        }
        let mut bytes = Vec::new();
        let read = response
            .body_mut()
            .as_reader()
            .take(max_bytes + 1)
            .read_to_end(&mut bytes);
        read.map_err(|error| self.body_error(url, error, 0))?;
        if bytes.len() as u64 > max_bytes {
            return Err(too_large(url, max_bytes));
        }
        Ok(String::from_utf8_lossy(&bytes).into_owned())
    }

    /// Downloads a file of at most `max_bytes`, resuming a previous attempt if possible. Returns
    /// whether it resumed. The caller must verify the digest.
    ///
    /// # Errors
    /// Fails on network, HTTP and disk errors. The partial file is kept for the next attempt,
    /// except after a disk error or if the file is too large.
    pub fn file(&self, url: &str, partial: &Path, max_bytes: u64) -> Result<bool, Error> {
        let existing_len = fs::metadata(partial).map_or(0, |partial| partial.len());
        let validator = fs::read_to_string(validator_path(partial)).ok();
        let resume = match validator {
            Some(tag) if existing_len > 0 => Some((existing_len, tag)),
            _ => None,
        };
        let mut response = self.send(url, resume.as_ref())?;
        let resumed = match (response.status(), &resume) {
            (StatusCode::OK, _) => false,
            (StatusCode::PARTIAL_CONTENT, Some(_))
                if range_start(response.headers()) == Some(existing_len) =>
            {
                true
            }
            (StatusCode::RANGE_NOT_SATISFIABLE | StatusCode::PARTIAL_CONTENT, Some(_)) => {
                // The partial file is longer than the remote one, or the range is wrong: start
                // over.
                discard(partial)?;
                return self.file(url, partial, max_bytes);
            }
            (status, _) => return Err(status_error(url, status)),
        };
        let start = if resumed { existing_len } else { 0 };
        let remaining = length(response.headers());
        let total = remaining.map(|remaining| start.saturating_add(remaining));
        if total.is_some_and(|total| total > max_bytes) {
            return Err(too_large(url, max_bytes));
        }
        let mut file = open(partial, resumed, response.headers())?;
        let written = self
            .check_free_space(partial, remaining.unwrap_or(0))
            .and_then(|()| self.receive(url, &mut response, &mut file, start, total, max_bytes));
        if let Err(Error::Persistent(_)) = written {
            // Do not leave the disk full.
            discard(partial)?;
        }
        written.map(|()| resumed)
    }

    fn send(
        &self,
        url: &str,
        resume: Option<&(u64, String)>,
    ) -> Result<Response<ureq::Body>, Error> {
        let mut request = self.agent.get(url);
        if let Some((start, tag)) = resume {
            request = request
                .header("Range", format!("bytes={start}-"))
                .header("If-Range", tag.trim());
        }
        request.call().map_err(|error| {
            if self.cancel.is_cancelled() {
                Error::Cancelled
            } else {
                https_client::convert_error(url, error, self.timeouts)
            }
        })
    }

    /// Fails early if the disk has less than `wanted` bytes free.
    fn check_free_space(&self, partial: &Path, wanted: u64) -> Result<(), Error> {
        let free = rustix::fs::statvfs(partial)
            .map(|disk| disk.f_bavail.saturating_mul(disk.f_frsize))
            .map_err(|error| Error::disk("check the free space of", partial, error.into()))?;
        if free < wanted {
            return Err(Error::disk("write", partial, ErrorKind::StorageFull.into()));
        }
        Ok(())
    }

    fn receive(
        &self,
        url: &str,
        response: &mut Response<ureq::Body>,
        file: &mut File,
        start: u64,
        total: Option<u64>,
        max_bytes: u64,
    ) -> Result<(), Error> {
        let name = url.rsplit('/').next().unwrap_or(url).to_owned();
        let path = PathBuf::from(&name);
        let mut body = response.body_mut().as_reader();
        let mut chunk = vec![0; 128 * 1024];
        let mut done = start;
        let mut window = (Instant::now(), start);
        loop {
            (self.report)(Progress {
                file: name.clone(),
                done,
                total,
            });
            let length = match body.read(&mut chunk) {
                Ok(0) if total.is_none_or(|total| done >= total) => return Ok(()),
                Ok(0) => {
                    return Err(self.body_error(
                        url,
                        ErrorKind::UnexpectedEof.into(),
                        done - start,
                    ));
                }
                Ok(length) => length,
                Err(error) if error.kind() == ErrorKind::Interrupted => continue,
                Err(error) => return Err(self.body_error(url, error, done - start)),
            };
            done += length as u64;
            if done > max_bytes {
                return Err(too_large(url, max_bytes));
            }
            file.write_all(&chunk[..length])
                .map_err(|error| Error::disk("write", &path, error))?;
            if self.cancel.is_cancelled() {
                return Err(Error::Cancelled);
            }
            let (since, before) = window;
            if since.elapsed() >= self.timeouts.idle {
                if (done - before) / self.timeouts.idle.as_secs().max(1) < self.timeouts.min_rate {
                    let seconds = self.timeouts.idle.as_secs();
                    let stall = diagnostic!(E_K3S_STALL, url, seconds);
                    return Err(incomplete(stall, done - start));
                }
                window = (Instant::now(), done);
            }
        }
    }

    /// Classifies an error that ended the body prematurely.
    fn body_error(&self, url: &str, error: io::Error, received: u64) -> Error {
        if self.cancel.is_cancelled() {
            return Error::Cancelled;
        }
        let reason = error.to_string();
        let converted = https_client::convert_error(url, error.into(), self.timeouts);
        if converted.code() == Code::E_K3S_STALL {
            return incomplete(converted.into(), received);
        }
        incomplete(diagnostic!(E_K3S_CUT, url, error = reason), received)
    }
}

/// Builds the error of a transfer that ended after `received` bytes of this attempt.
fn incomplete(diagnostic: Diagnostic, received: u64) -> Error {
    match received {
        0 => Error::Transient(diagnostic),
        _ => Error::Interrupted(diagnostic),
    }
}

fn status_error(url: &str, status: StatusCode) -> Error {
    match status.as_u16() {
        404 | 410 => Error::Persistent(diagnostic!(E_K3S_RELEASE, url)),
        status => Error::Transient(diagnostic!(E_K3S_STATUS, url, status)),
    }
}

fn too_large(url: &str, limit: u64) -> Error {
    Error::Persistent(diagnostic!(E_K3S_LENGTH, url, limit))
}

/// Opens the partial file for appending. Unless `resumed`, recreates it and saves the validator for
/// a later resume.
fn open(partial: &Path, resumed: bool, headers: &HeaderMap) -> Result<File, Error> {
    if !resumed {
        discard(partial)?;
        if let Some(tag) = validator(headers) {
            let path = validator_path(partial);
            fs::write(&path, tag).map_err(|error| Error::disk("write", &path, error))?;
        }
    }
    let mut options = OpenOptions::new();
    options
        .create(true)
        .append(true)
        .mode(0o600)
        .open(partial)
        .map_err(|error| Error::disk("open", partial, error))
}

/// Returns a strong entity tag, or else the modification time. A weak tag does not identify the
/// exact content (RFC 9110, §8.8.3.2).
fn validator(headers: &HeaderMap) -> Option<&str> {
    let value = |name: &str| headers.get(name).and_then(|value| value.to_str().ok());
    value("etag")
        .filter(|tag| tag.starts_with('"'))
        .or_else(|| value("last-modified"))
}

/// Returns the `Content-Length`, if present.
fn length(headers: &HeaderMap) -> Option<u64> {
    headers.get("content-length")?.to_str().ok()?.parse().ok()
}

/// Returns the offset of a partial response: `Content-Range: bytes 5-9/10`.
fn range_start(headers: &HeaderMap) -> Option<u64> {
    let range = headers.get("content-range")?.to_str().ok()?;
    let first = range.strip_prefix("bytes ")?.split('-').next()?;
    first.parse().ok()
}

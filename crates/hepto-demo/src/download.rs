//! Downloads a k3s release with the node's own code, once for all homes.

use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail};
use hepto_diagnostic::{Code, Diagnostic, Text, diagnostic};
use hepto_k3s::acquire::{
    self, AcquireRequest, Acquired, Archive, Cancel, Error, Source, Stage, Timeouts, acquire,
};
use hepto_k3s_settings::download_url::{DEFAULT_MIRROR, Release, is_plain_location};

use super::interrupt::{self, Interrupt};
use super::progress::Progress;

/// Shorter than a node's, because Ctrl-C cannot cancel a DNS lookup or a connection attempt.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// The time from the first request to the first byte of a file, if the download is optional.
const FIRST_BYTE_TIMEOUT: Duration = Duration::from_secs(12);
/// How often an interrupted transfer is resumed.
const MAX_RESUMES: u32 = 3;

/// Returns the base URL of the releases, given the value of `--mirror`.
pub fn mirror_url(option: Option<&str>) -> Result<&str, Diagnostic> {
    let url = option.unwrap_or(DEFAULT_MIRROR).trim_end_matches('/');
    match url.split_once("://") {
        Some(("https", location)) if is_plain_location(location) => Ok(url),
        Some(("http", _)) => Err(diagnostic!(E_K3S_MIRROR::http).with_fix(Text::verbatim(
            "pass an https:// URL to --mirror; SSL_CERT_FILE can name a private CA",
        ))),
        _ => Err(diagnostic!(E_K3S_MIRROR::malformed)),
    }
}

/// Where a release is downloaded to, and whether the demo can do without it.
#[derive(Debug, Clone, Copy)]
pub struct Downloader<'a> {
    /// The demo's temporary directory.
    pub directory: &'a Path,
    /// A directory that keeps the files for the next run.
    pub cache: Option<&'a Path>,
    /// Whether a release that is out of reach is [`Download::Unavailable`] instead of an error.
    pub is_optional: bool,
    pub interrupt: &'a Interrupt,
}

/// The result of a download that has not failed verification.
#[derive(Debug)]
pub enum Download {
    Complete(Acquired),
    /// The mirror is unreachable, or does not have the release.
    Unavailable(Diagnostic),
}

/// A message from the download's thread.
enum Event {
    Stage(Stage),
    Finished(Result<Acquired, Error>),
}

impl Downloader<'_> {
    /// Downloads the binary of `release`, and `images` if set, and verifies their published
    /// checksums. Cached files are verified again, and cause no request.
    pub fn fetch(self, release: Release, images: Option<Archive>) -> anyhow::Result<Download> {
        let scratch = self.directory.join("download");
        let request = AcquireRequest {
            source: Source::Release(release.clone()),
            storage: std::path::absolute(self.cache.unwrap_or(&scratch))?,
            node_directory: scratch.join("demo"),
            images,
            timeouts: Timeouts {
                connect: CONNECT_TIMEOUT,
                ..Timeouts::default()
            },
        };
        fs::create_dir_all(&request.node_directory)
            .with_context(|| format!("cannot create {}", request.node_directory.display()))?;
        match self.follow(request, &release)? {
            Ok(acquired) => Ok(Download::Complete(acquired)),
            Err(error) if self.is_optional && is_unavailable(&error) => {
                Ok(Download::Unavailable(error.diagnostic()))
            }
            Err(error) => Err(self.with_demo_fix(error.diagnostic()).into()),
        }
    }

    /// Runs the download on a thread, and shows its progress. After [`FIRST_BYTE_TIMEOUT`], the
    /// thread is left behind: it may be in a DNS lookup, and has nothing to write.
    fn follow(
        self,
        request: AcquireRequest,
        release: &Release,
    ) -> anyhow::Result<Result<Acquired, Error>> {
        let cancel = Arc::new(Cancel::default());
        let events = start(request, cancel.clone())?;
        let progress = Progress::new();
        let mut previous: Option<acquire::Progress> = None;
        let mut first_request = None;
        let mut has_data = false;
        loop {
            match events.recv_timeout(interrupt::POLL_INTERVAL) {
                Ok(Event::Finished(result)) => return Ok(result),
                Ok(Event::Stage(Stage::Requesting)) if first_request.is_none() => {
                    first_request = Some(Instant::now());
                    let Release {
                        version, mirror, ..
                    } = release;
                    progress.step(&format!("downloading k3s {version} from {mirror}"), 1);
                }
                Ok(Event::Stage(Stage::Waiting)) => {
                    progress.step("waiting for another demo's download", 1);
                }
                Ok(Event::Stage(Stage::Downloading(file))) => {
                    match previous.filter(|previous| previous.file == file.file) {
                        Some(previous) => has_data |= file.done > previous.done,
                        None => progress.step(&describe(&file), 100),
                    }
                    progress.percent(file.percent().unwrap_or_default());
                    previous = Some(file);
                }
                Ok(Event::Stage(_)) | Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => bail!("the download has panicked"),
            }
            if self.interrupt.is_set() {
                cancel.cancel();
            }
            let is_late = first_request.is_some_and(|start| start.elapsed() > FIRST_BYTE_TIMEOUT);
            if self.is_optional && is_late && !has_data {
                cancel.cancel();
                let seconds = FIRST_BYTE_TIMEOUT.as_secs();
                let stall = diagnostic!(E_K3S_STALL, url = release.mirror, seconds);
                return Ok(Err(Error::Transient(stall)));
            }
        }
    }

    /// Replaces a fix that refers to a node's config file and to its retries.
    fn with_demo_fix(self, error: Diagnostic) -> Diagnostic {
        let fix = match error.code() {
            Code::E_K3S_PROXY => return error,
            Code::E_K3S_ROOM | Code::E_K3S_STORE if self.cache.is_some() => {
                "the directories of --cache and TMPDIR must be writable, and have free space"
            }
            Code::E_K3S_ROOM | Code::E_K3S_STORE => {
                "set TMPDIR to a directory with more free space"
            }
            Code::E_K3S_CERTIFICATE | Code::E_K3S_CA => {
                "check this machine's clock; for a private mirror, set SSL_CERT_FILE to its CA certificate"
            }
            _ => {
                "check this machine's Internet connection and retry, use another --mirror, \
                 or pass local files: --k3s PATH --images ARCHIVE"
            }
        };
        error.with_fix(Text::verbatim(fix))
    }
}

/// Starts the download's thread. Its last event is the result.
fn start(request: AcquireRequest, cancel: Arc<Cancel>) -> anyhow::Result<mpsc::Receiver<Event>> {
    let (sender, events) = mpsc::channel();
    let work = move || {
        // Nobody receives the events of a download that was given up.
        let send = |event| drop(sender.send(event));
        let report = |stage| send(Event::Stage(stage));
        let mut resumes = 0;
        loop {
            match acquire(&request, &cancel, &report) {
                Err(error) if error.made_progress() && resumes < MAX_RESUMES => resumes += 1,
                result => return send(Event::Finished(result)),
            }
        }
    };
    let thread = thread::Builder::new().name("download".to_owned());
    thread.spawn(work).context("cannot start a thread")?;
    Ok(events)
}

fn describe(download: &acquire::Progress) -> String {
    let size = download.total.map(|bytes| bytes.div_ceil(1_000_000));
    let size = size.map(|size| format!(", {size} MB")).unwrap_or_default();
    format!("downloading {}{size}", download.file)
}

/// Whether the release is out of reach. A file that fails verification is not, nor is a full disk.
fn is_unavailable(error: &Error) -> bool {
    let codes = [
        Code::E_K3S_MACHINE,
        Code::E_K3S_PROXY,
        Code::E_K3S_REDIRECT,
        Code::E_K3S_RELEASE,
    ];
    error.is_transient() || codes.contains(&error.diagnostic().code())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mirror_must_be_a_plain_https_url() {
        assert_eq!(mirror_url(None).unwrap(), DEFAULT_MIRROR);
        let url = mirror_url(Some("https://mirror.test/k3s/"));
        assert_eq!(url.unwrap(), "https://mirror.test/k3s");
        for invalid in [
            "",
            "a.test",
            "https://",
            "https://:1",
            "http://a.test",
            "https://a:b@a.test",
        ] {
            let error = mirror_url(Some(invalid)).unwrap_err();
            assert_eq!(error.code(), Code::E_K3S_MIRROR, "{invalid}");
        }
    }
}

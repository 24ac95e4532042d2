//! Downloads what the archive lacks of each part, from the first node that delivers all of it.

use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use hepto_base::plain_text;
use hepto_diagnostic::{Diagnostic, diagnostic};
use hepto_rpc::Error;
use hepto_rpc::frame::Kind;

use crate::archive::Archive;
use crate::protocol::{Content, Listing, Offer, Part, Progress, Request, receive, send};
use crate::verification::{Damage, Verification};

/// The requests that are sent together, to save round trips.
const BATCH: usize = 32;

/// The inner error is a node's, and another node may do. The outer one ends the pull.
type Attempt<T> = Result<Result<T, String>, Diagnostic>;

/// What a person has chosen for a pull.
#[derive(Debug, Clone, Copy)]
pub struct Options {
    /// How many days of copies to keep. `None` keeps all.
    pub keep_days: Option<usize>,
    /// When the cluster reports the next pull as late.
    pub warn_after: Duration,
}

/// The result of a pull.
#[derive(Debug, Default)]
pub struct Pulled {
    /// `None` if every part has failed.
    pub copy: Option<PathBuf>,
    /// The bytes of all responses.
    pub received: u64,
    /// One for each part that the copy lacks.
    pub errors: Vec<Diagnostic>,
    /// They do not make the pull fail.
    pub warnings: Vec<Diagnostic>,
}

struct Client<'a> {
    archive: &'a Archive,
    input: &'a mut dyn Read,
    output: &'a mut dyn Write,
    progress: Progress<'a>,
    result: Pulled,
}

fn printable(text: &str) -> String {
    plain_text(&format!("{text:.300}"))
}

fn broken(error: impl ToString) -> Diagnostic {
    diagnostic!(E_PULL_CONNECTION, error = printable(&error.to_string()))
}

/// Repairs what `verification` has found, and adds a copy to the archive. Only a complete one is
/// reported to the master.
pub fn pull(
    archive: &Archive,
    verification: &mut Verification,
    input: &mut dyn Read,
    output: &mut dyn Write,
    Options {
        keep_days,
        warn_after,
    }: Options,
    progress: Progress,
) -> Result<Pulled, Diagnostic> {
    let offer = receive(input, Kind::Control).map_err(broken)?;
    let Offer { cluster, parts } = serde_json::from_slice(&offer).map_err(broken)?;
    let volumes: BTreeSet<_> = parts.iter().map(|part| part.volume).collect();
    if volumes.len() != parts.len() || !volumes.contains(&None) {
        return Err(broken("the list of volumes is invalid"));
    }
    archive.prepare(&cluster)?;
    let clean_up = |verification: &mut Verification, is_complete| {
        let keep_days = if verification.allows_expiry(archive) {
            keep_days
        } else {
            None
        };
        let result = archive.clean_up(keep_days, is_complete);
        verification.forget_deleted_copies(archive);
        result.map_err(archive.failed())
    };
    // Also before the download, which may need the space.
    clean_up(verification, false)?;
    archive.check_hard_links().map_err(archive.failed())?;
    let mut client = Client {
        archive,
        input,
        output,
        progress,
        result: Pulled::default(),
    };
    let mut drafts = Vec::new();
    for part in &parts {
        if part.volume.is_none() && part.nodes.is_empty() {
            client.result.warnings.push(diagnostic!(W_PULL_NO_SNAPSHOT));
            continue;
        }
        client.repair_part(part, &mut verification.damage)?;
        drafts.extend(client.copy_part(part)?);
    }
    let is_complete = client.result.errors.is_empty();
    if !drafts.is_empty() {
        let copy = archive.commit(&drafts, &mut client.result.warnings);
        client.result.copy = Some(copy.map_err(archive.failed())?);
    }
    if is_complete && !drafts.is_empty() {
        client.send(&Request::Done(warn_after.as_secs()))?;
        if let Err(error) = client.receive()? {
            let warning = diagnostic!(W_PULL_UNRECORDED, error = printable(&error));
            client.result.warnings.push(warning);
        }
    }
    clean_up(verification, is_complete)?;
    Ok(client.result)
}

impl Client<'_> {
    fn send(&mut self, request: &Request) -> Result<(), Diagnostic> {
        let json = serde_json::to_vec(request).map_err(broken)?;
        send(self.output, Kind::Stream, &json).map_err(broken)
    }

    fn receive(&mut self) -> Attempt<Vec<u8>> {
        let data = match receive(self.input, Kind::Data) {
            Err(Error::Rejected(rejection)) => return Ok(Err(rejection.message)),
            result => result.map_err(broken)?,
        };
        self.result.received += data.len() as u64;
        Ok(Ok(data))
    }

    /// Tries every node, since each has its own ciphertext.
    fn repair_part(&mut self, part: &Part, damage: &mut [Damage]) -> Result<(), Diagnostic> {
        let directory = part.directory();
        let is_due = |damage: &Damage| !damage.is_repaired && damage.entry.part == directory;
        for node in &part.nodes {
            if !damage.iter().any(is_due) {
                break;
            }
            (self.progress)(&format!("repairing {}", printable(&part.name)), 0, 0);
            self.send(&Request::List(part.volume, node.clone()))?;
            let files = self.receive()?.and_then(|json| parse_listing(&json));
            let files = files.unwrap_or_default();
            for damage in damage.iter_mut().filter(|damage| is_due(damage)) {
                let index = files
                    .iter()
                    .position(|(path, _)| *path == damage.entry.path);
                let Some(index) = index else {
                    continue;
                };
                self.send(&Request::Read(index))?;
                if let Some(data) = self
                    .receive()?
                    .ok()
                    .filter(|data| damage.entry.is_replacement(data))
                {
                    let repaired = self.archive.repair(damage, &data);
                    repaired.map_err(self.archive.failed())?;
                }
            }
        }
        Ok(())
    }

    /// Returns the name of the part's directory, and its draft.
    fn copy_part(&mut self, part: &Part) -> Result<Option<(String, PathBuf)>, Diagnostic> {
        let directory = part.directory();
        let name = printable(&part.name);
        let mut causes = Vec::new();
        for node in &part.nodes {
            self.send(&Request::List(part.volume, node.clone()))?;
            let cause = match self.receive()?.and_then(|json| parse_listing(&json)) {
                Ok(files) => {
                    let draft = self
                        .archive
                        .draft(&format!("{directory}.{node}"))
                        .map_err(self.archive.failed())?;
                    match self.copy_files(&format!("copying {name} from {node}"), &files, &draft)? {
                        Ok(()) => return Ok(Some((directory, draft))),
                        Err(cause) => cause,
                    }
                }
                Err(cause) => cause,
            };
            causes.push(format!("on {node}, {}", printable(&cause)));
        }
        if causes.is_empty() {
            causes.push("no reachable node has an intact backup".into());
        }
        self.result.errors.push(diagnostic!(
            E_PULL_INCOMPLETE,
            name,
            causes = causes.join("; ")
        ));
        Ok(None)
    }

    fn copy_files(&mut self, step: &str, files: &Listing, draft: &Path) -> Attempt<()> {
        let archive = self.archive;
        let mut missing = Vec::new();
        let mut done = 0;
        let mut total = 0;
        (self.progress)(step, done, total);
        for (index, (path, size)) in files.iter().enumerate() {
            let Some(content) = Content::of(path) else {
                return Ok(Err(format!("a backup has no file such as {path}")));
            };
            if !archive
                .reuse(&draft.join(path), content, u64::from(*size))
                .map_err(archive.failed())?
            {
                missing.push((index, path, content));
                total += u64::from(*size);
            }
        }
        for batch in missing.chunks(BATCH) {
            batch
                .iter()
                .try_for_each(|(index, ..)| self.send(&Request::Read(*index)))?;
            let mut result = Ok(());
            for &(index, path, content) in batch {
                match self.receive()? {
                    Ok(data) if content.matches(&data) => archive
                        .store(&draft.join(path), content, &data)
                        .map_err(archive.failed())?,
                    Ok(_) => result = Err(format!("{path} is damaged")),
                    Err(cause) => result = Err(format!("{path}: {cause}")),
                }
                done += u64::from(files[index].1);
                (self.progress)(step, done, total);
            }
            if result.is_err() {
                return Ok(result);
            }
        }
        Ok(Ok(()))
    }
}

fn parse_listing(json: &[u8]) -> Result<Listing, String> {
    let files: Listing = serde_json::from_slice(json).map_err(|error| error.to_string())?;
    let paths: BTreeSet<_> = files.iter().map(|(path, _)| path.as_str()).collect();
    let is_valid =
        paths.len() == files.len() && paths.iter().any(|path| path.starts_with("snapshots/"));
    is_valid
        .then_some(files)
        .ok_or("the listing has no snapshot, or repeats a file".into())
}

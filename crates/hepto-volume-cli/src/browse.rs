//! `volume files` and `volume export`.

use std::fs::{self, File};
use std::io::{self, BufWriter, ErrorKind, IsTerminal, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Component, Path, PathBuf};
use std::process::ExitCode;

use clap::Args;
use clap::builder::{NonEmptyStringValueParser, PathBufValueParser, TypedValueParser};
use hepto_access::cli::remote::Remote;
use hepto_base::{Timestamp, atomic_file};
use hepto_control::node_selection::Target;
use hepto_diagnostic::{Diagnostic, diagnostic};
use hepto_status::format::{bytes, rfc3339};
use hepto_volume::history::{Selector, select};
use hepto_volume_operations::browse::{Backup, Node, NodeKind, printable};
use schemars::JsonSchema;
use serde::Serialize;

use crate::progress::Progress;
use crate::session::{LocalNode, Session};
use crate::{history, names, time};

const STDOUT: &str = "standard output";

/// Selects a backup.
#[derive(Debug, Args)]
struct SourceArgs {
    /// NAMESPACE/CLAIM, or NODE:/PATH for a directory in backup.include
    volume: String,
    /// Read the newest backup from this time or earlier, such as "yesterday 18:00" (UTC) or "2h ago"
    #[arg(long, value_name = "TIME")]
    at: Option<time::When>,
    /// Read the backup that has this name, or whose ID starts with this, as shown by `volume history`
    #[arg(long, value_name = "ID", conflicts_with = "at", value_parser = NonEmptyStringValueParser::new())]
    snapshot: Option<String>,
    #[command(flatten)]
    target: Target,
}

/// Arguments of `volume files`.
#[derive(Debug, Args)]
pub struct FilesArgs {
    #[command(flatten)]
    source: SourceArgs,
    /// The directory or file, relative to the volume's root
    #[arg(default_value = "/", value_parser = PathBufValueParser::new().map(normalize))]
    path: PathBuf,
    /// List subdirectories too
    #[arg(long, short = 'R')]
    recursive: bool,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

/// Arguments of `volume export`.
#[derive(Debug, Args)]
pub struct ExportArgs {
    #[command(flatten)]
    source: SourceArgs,
    /// Export only this file or directory, relative to the volume's root
    #[arg(long, default_value = "/", value_parser = PathBufValueParser::new().map(normalize))]
    path: PathBuf,
    /// Write a new file instead of standard output; it gets this name once it is complete
    #[arg(long, short, value_name = "FILE")]
    output: Option<PathBuf>,
}

/// An entry of `volume files --json`.
#[derive(Debug, Serialize, JsonSchema)]
pub struct FileEntry {
    /// Relative to the volume's root. Backslashes, double quotes, control characters and invalid UTF-8 are escaped as in Bash's `$'…'`.
    path: String,
    /// `file`, `directory`, `symlink`, `fifo`, `whiteout` or `other`.
    kind: &'static str,
    /// The permission bits, as four octal digits.
    mode: String,
    /// The numeric owner.
    uid: u32,
    /// The numeric group.
    gid: u32,
    /// A file's size in bytes, including its holes.
    size: u64,
    /// The modification time in RFC 3339 format; `null` if it is unknown or before 1970.
    modified: Option<String>,
    /// A symbolic link's target, escaped like the path.
    target: Option<String>,
}

impl FileEntry {
    fn new(path: &Path, node: &Node) -> FileEntry {
        let (kind, target) = match &node.kind {
            NodeKind::File(_) => ("file", None),
            NodeKind::Directory(_) => ("directory", None),
            NodeKind::Symlink(target) => ("symlink", Some(printable(target))),
            NodeKind::Fifo => ("fifo", None),
            NodeKind::Whiteout => ("whiteout", None),
            NodeKind::Other => ("other", None),
        };
        let seconds = node.mtime.and_then(|(seconds, _)| seconds.try_into().ok());
        FileEntry {
            path: printable(path),
            kind,
            mode: format!("{:04o}", node.mode),
            uid: node.uid,
            gid: node.gid,
            size: node.size,
            modified: seconds.map(Timestamp).map(rfc3339),
            target,
        }
    }

    /// The columns have fixed widths, so that a long list need not fit into memory.
    fn line(&self) -> String {
        let FileEntry {
            path, kind, mode, ..
        } = self;
        let owner = format!("{}:{}", self.uid, self.gid);
        let size = if *kind == "file" {
            &bytes(self.size)
        } else {
            *kind
        };
        let modified = self.modified.as_deref().unwrap_or("-");
        let target = self.target.as_ref().map(|target| format!(" -> {target}"));
        let target = target.unwrap_or_default();
        format!("{mode}  {owner:<11}  {size:>10}  {modified:<20}  {path}{target}")
    }
}

/// Runs `volume files`.
pub fn files(args: &FilesArgs) -> anyhow::Result<ExitCode> {
    let backup = open(&args.source)?;
    let mut output = BufWriter::new(io::stdout());
    let mut is_empty = true;
    let written = backup.list(&args.path, args.recursive, &mut |path, node| {
        let entry = FileEntry::new(path, node);
        let separator = if is_empty { '[' } else { ',' };
        is_empty = false;
        if args.json {
            write!(output, "{separator}\n  {}", serde_json::to_string(&entry)?)
        } else {
            writeln!(output, "{}", entry.line())
        }
    })?;
    let end = match (args.json, is_empty) {
        (true, true) => "[]\n",
        (true, false) => "\n]\n",
        (false, _) => "",
    };
    match written
        .and_then(|()| write!(output, "{end}"))
        .and_then(|()| output.flush())
    {
        Err(error) if error.kind() != ErrorKind::BrokenPipe => {
            Err(write_error(STDOUT.as_ref())(error).into())
        }
        _ => Ok(ExitCode::SUCCESS),
    }
}

/// Runs `volume export`, on this master or through `remote`, and writes the archive here.
pub fn export(args: &ExportArgs, remote: Option<&Remote>) -> anyhow::Result<ExitCode> {
    let is_file = |path: &&Path| *path != "-" && hepto_access::command::caller().is_none();
    let summary = match args.output.as_deref().filter(is_file) {
        Some(path) => export_to_file(args, remote, path)?,
        None if io::stdout().is_terminal() => {
            return Err(diagnostic!(E_BACKUP_OUTPUT::terminal).into());
        }
        None => write_archive(args, remote, &mut io::stdout(), STDOUT.as_ref())?,
    };
    eprint!("{summary}");
    Ok(ExitCode::SUCCESS)
}

fn export_to_file(
    args: &ExportArgs,
    remote: Option<&Remote>,
    path: &Path,
) -> anyhow::Result<String> {
    let check_unused = || match path.symlink_metadata() {
        Ok(_) => Err(diagnostic!(E_BACKUP_OUTPUT::exists, path = path.display())),
        Err(_) => Ok(()),
    };
    check_unused()?;
    // Not hidden, because a command that is killed leaves it behind.
    let partial = path.with_added_extension(format!("{}.partial", std::process::id()));
    let file = File::options()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(&partial);
    let mut file = file.map_err(write_error(path))?;
    let result = write_archive(args, remote, &mut file, path).and_then(|summary| {
        check_unused()?;
        atomic_file::commit(&partial, path).map_err(write_error(path))?;
        Ok(summary)
    });
    result.inspect_err(|_| drop(fs::remove_file(&partial)))
}

/// Returns a summary, unless a remote master has printed it.
fn write_archive(
    args: &ExportArgs,
    remote: Option<&Remote>,
    output: &mut (dyn Write + Send),
    name: &Path,
) -> anyhow::Result<String> {
    if let Some(remote) = remote {
        return remote.run(output).map(|_| String::new());
    }
    let backup = open(&args.source)?;
    let mut display = Progress::default();
    display.update("exporting", None);
    let report = backup.export(&args.path, output, &mut |progress| {
        display.update("exporting", Some((progress.done, progress.total)));
    })?;
    let report = report.map_err(write_error(name))?;
    let mut summary = format!("exported {}; files: {}", bytes(report.bytes), report.files);
    if report.skipped > 0 {
        summary += &format!("; skipped sockets and devices: {}", report.skipped);
    }
    Ok(summary + "\n")
}

/// Selects the backup that a restore of this volume would use, and describes it on stderr.
fn open(args: &SourceArgs) -> anyhow::Result<Backup> {
    let session = Session::open(&LocalNode::find(&args.target)?)?;
    let status = session.volumes()?;
    let volume = names::volume(&status, &args.volume)?;
    let history = session.history(volume, &args.volume)?;
    if history.snapshots.is_empty()
        && let Some(node) = history.unreachable.last()
    {
        return Err(diagnostic!(E_VOLUME_REFUSED::unreachable, node).into());
    }
    let selector = history::selector(args.at.as_ref(), args.snapshot.as_deref());
    if history.has_predecessor() && selector == Selector::Newest {
        let name = &volume.name;
        eprintln!("warning: {name} was recreated; --at or --snapshot selects its earlier data");
    }
    let selection = select(&[history.candidates(&selector)], &selector)?;
    for line in history::describe(&selection).lines() {
        eprintln!("{}", printable(line));
    }
    let point = selection.points[0]
        .as_ref()
        .expect("a selection has a snapshot");
    Ok(session
        .admin
        .open_backup(&volume.name, history.volume_of(&point.1), point)?)
}

/// No backup has an entry named `..`, so that needs no check.
fn normalize(path: PathBuf) -> PathBuf {
    let is_name = |part: &Component| !matches!(part, Component::RootDir | Component::CurDir);
    path.components().filter(is_name).collect()
}

fn write_error(path: &Path) -> impl FnOnce(io::Error) -> Diagnostic {
    move |error| diagnostic!(E_BACKUP_OUTPUT::write, path = path.display(), error)
}

//! Creates a sandbox: the supervisor's side, and the intermediate process `hepto-node sandbox` that
//! starts init.

use std::fs::{self, OpenOptions};
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::time::Duration;

use hepto_base::helper_process::{self, Channel, SELF_EXE, isolated_command};
use hepto_diagnostic::text;
use nix::sched::{CloneFlags, unshare};
use serde::{Deserialize, Serialize};
use tokio::task::spawn_blocking;

use super::cgroup::{self, Hierarchy};
use super::cleanup_record::CleanupRecord;
use super::mount::{self, Host};
use super::{Error, Settings, disk, etc_files, inherited_fds, network};

/// Sent by the supervisor to `sandbox`.
#[derive(Debug, Serialize, Deserialize)]
struct LaunchRequest {
    settings: Settings,
    /// Whether the process was started in a systemd scope of its own.
    scope: bool,
}

/// Sent by `sandbox` to init.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct InitSettings {
    pub settings: Settings,
    pub host: Host,
    pub hierarchies: Vec<Hierarchy>,
}

/// Setup only ever waits for disks.
const START_TIMEOUT: Duration = Duration::from_secs(60);

/// Creates the sandbox and returns once its init is listening.
pub(super) async fn start(settings: &Settings) -> Result<(), Error> {
    if !disk::is_prepared(&settings.directory, settings.limits.disk) {
        let why = text!(sandbox_disk_unprepared);
        return Err(Error::disk("use", &disk::image(&settings.directory), why));
    }
    if disk::has_volume_image(&settings.directory) != settings.volumes.image.is_some() {
        let why = text!(sandbox_disk_unprepared);
        return Err(Error::file(
            "use the volume image of",
            &settings.directory,
            why,
        ));
    }
    etc_files::prepare(settings)?;
    let scope = Path::new("/run/systemd/system").is_dir();
    let mut command = if scope {
        in_scope(settings)
    } else {
        isolated_command(&settings.executable)
    };
    let log = settings.directory.join(STDERR_LOG);
    command.arg("sandbox").stderr(open_stderr_log(&log)?);
    let request = LaunchRequest {
        settings: settings.clone(),
        scope,
    };
    let response = async {
        let (child, channel) = helper_process::spawn(command, &request)?;
        spawn_blocking(move || wait_for_response(child, channel, &log)).await?
    };
    response
        .await
        .map_err(|error| Error::start("the sandbox", error))?
}

/// Receives the result of `sandbox`, and reaps it.
fn wait_for_response(
    mut child: Child,
    mut channel: Channel,
    log: &Path,
) -> io::Result<Result<(), Error>> {
    let response = channel.receive(Some(START_TIMEOUT));
    if matches!(&response, Err(error) if error.kind() == io::ErrorKind::WouldBlock) {
        // The caller removes whatever was created so far.
        child.kill()?;
        child.wait()?;
        let why = format!("no response within {START_TIMEOUT:?}");
        return Err(io::Error::other(why));
    }
    let status = child.wait()?;
    response.map_err(|_| {
        let output = fs::read_to_string(log).unwrap_or_default();
        let last = output.lines().last().unwrap_or_default();
        io::Error::other(format!("{status}: {last} (see {})", log.display()))
    })
}

/// Receives panics of `sandbox` and init, and errors of systemd-run.
const STDERR_LOG: &str = "log/init.stderr";

fn open_stderr_log(path: &Path) -> Result<fs::File, Error> {
    let mut options = OpenOptions::new();
    options.create(true).write(true).truncate(true).mode(0o600);
    options
        .open(path)
        .map_err(|error| Error::file("create", path, error))
}

/// Builds the command that runs this program in a transient scope. In the service's own cgroup, the
/// node would be killed when the supervisor crashes or, with Delegate, would block the service's
/// restart.
fn in_scope(settings: &Settings) -> Command {
    let unit = format!("hepto-{}.{}-pods", settings.cluster, settings.node);
    let mut command = Command::new("systemd-run");
    command
        .env_clear()
        .env("PATH", "/usr/sbin:/usr/bin:/sbin:/bin")
        .current_dir("/");
    command.args([
        "--scope",
        "--quiet",
        "--collect",
        "--slice=hepto.slice",
        "--property=Delegate=yes",
    ]);
    command.arg(format!("--unit={unit}"));
    let own = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    if let Some(service) = service(&own) {
        // Stops with `systemctl stop` but survives a crash or restart of the service, unlike
        // BindsTo.
        command
            .arg(format!("--property=PartOf={service}"))
            .arg(format!("--property=Before={service}"));
    }
    // For systemd-run, /proc/self/exe would be systemd-run itself.
    let executable = match settings.executable.strip_prefix("/proc/self") {
        Ok(rest) => PathBuf::from(format!("/proc/{}", std::process::id())).join(rest),
        Err(_) => settings.executable.clone(),
    };
    command.arg("--").arg(executable);
    command
}

/// Extracts a process's systemd service from its /proc/self/cgroup.
fn service(own: &str) -> Option<&str> {
    let line = own
        .lines()
        .find(|line| line.contains(":name=systemd:") || line.starts_with("0::"))?;
    line.rsplit(['/', ':'])
        .find(|part| part.ends_with(".service"))
}

/// Runs `hepto-node sandbox`. Standard input is the socket to the supervisor. The process must be
/// single-threaded, as the kernel requires.
///
/// # Errors
/// Fails only if the exchange with the supervisor fails; other errors are sent in the response.
pub fn sandbox() -> io::Result<()> {
    inherited_fds::close_inherited_fds();
    let mut supervisor = Channel::to_parent()?;
    let request = supervisor.receive(None)?;
    supervisor.send(&create(request))
}

fn create(request: LaunchRequest) -> Result<(), Error> {
    let LaunchRequest { settings, scope } = request;
    let settings = canonicalize_paths(settings);
    let host = Host::observe();
    // Validate the plan before creating anything, so that a rejected one leaves nothing behind.
    let node = format!("{}.{}", settings.cluster, settings.node);
    let hierarchies = cgroup::discover(&node, scope)?;
    mount::plan(&settings, &host, &hierarchies)?;
    let is_absent = |path: &&PathBuf| mount::is_private(&settings, path) && !path.exists();
    if let Some(path) = settings.data.iter().find(is_absent) {
        return Err(Error::DataAbsent(path.clone()));
    }
    let recorded = Settings {
        hosts: String::new(),
        resolv_conf: String::new(),
        ..settings.clone()
    };
    CleanupRecord {
        settings: Some(recorded),
        hierarchies: hierarchies.clone(),
        mount_points: mount::mount_points(&settings, &host),
    }
    .write(&settings.run_directory)?;
    cgroup::create(&hierarchies)?;
    network::enter(&settings.netns)?;
    cgroup::enter(&hierarchies)?;
    let flags = CloneFlags::CLONE_NEWNS
        | CloneFlags::CLONE_NEWPID
        | CloneFlags::CLONE_NEWUTS
        | CloneFlags::CLONE_NEWIPC
        | CloneFlags::CLONE_NEWCGROUP;
    unshare(flags).map_err(|error| Error::namespace("create the node's namespaces", error))?;
    cgroup::enter_init_cgroup(&hierarchies)?;
    start_init(InitSettings {
        settings,
        host,
        hierarchies,
    })
}

/// Resolves symlinks, so that paths can be compared. Visible paths are kept under both names.
fn canonicalize_paths(mut settings: Settings) -> Settings {
    let real = |path: &PathBuf| path.canonicalize().unwrap_or_else(|_| path.clone());
    let all = |paths: &[PathBuf]| paths.iter().map(real).collect::<Vec<_>>();
    settings.storage = real(&settings.storage);
    settings.data = all(&settings.data);
    settings.hidden = all(&settings.hidden);
    settings.visible.extend(all(&settings.visible));
    settings.visible.sort();
    settings.visible.dedup();
    settings
}

/// Starts init and waits for the result of its setup.
fn start_init(init_settings: InitSettings) -> Result<(), Error> {
    // Not `settings.executable`, which may be hidden by now; /proc is still the host's here.
    let mut init = isolated_command(SELF_EXE);
    init.arg("init");
    // Never waited for: it outlives this process and is reparented to the host's init.
    let (child, mut channel) =
        helper_process::spawn(init, &init_settings).map_err(|error| Error::start("init", error))?;
    channel.receive(None).unwrap_or_else(|error| {
        let why = format!("pid {} exited before it was ready ({error})", child.id());
        Err(Error::start("init", why))
    })
}

#[cfg(test)]
mod tests {
    use super::service;

    #[test]
    fn service_is_found_in_v1_and_v2_hierarchies() {
        assert_eq!(
            service("0::/hepto.slice/hepto-node@grumpy.service\n"),
            Some("hepto-node@grumpy.service")
        );
        assert_eq!(
            service("1:name=systemd:/system.slice/x.service/sub\n0::/\n"),
            Some("x.service")
        );
        assert_eq!(
            service("0::/user.slice/user-0.slice/session-1.scope\n"),
            None
        );
    }
}

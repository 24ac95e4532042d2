//! `hepto-node init`: PID 1 of a node.
//!
//! A single thread with one poll loop. It sets up the node's mounts, then starts programs on
//! request, reaps all children (only with waitpid(-1), since pod shims are reparented to it),
//! records the programs' output and notifications, and sends events to connected clients. It exits,
//! and the node with it, when it is killed or gets SIGTERM from outside. It has no timers and no
//! policy: restarts are up to the supervisor.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use hepto_base::helper_process::Channel;
use hepto_diagnostic::text;
use nix::sys::signal::{SigSet, Signal, kill};
use nix::sys::signalfd::{SfdFlags, SignalFd};
use nix::unistd::Pid;
use rustix::event::{PollFd, PollFlags, poll};
use rustix::process::{Gid, WaitOptions};
use rustix::thread::set_thread_groups;

use entry::{Entry, Output, notify_path, notify_socket};

use super::log_rotation::LogFile;
use super::messages::{self, ProgramInfo, Request, Response, VERSION};
use super::{Error, Event, Program, Status, cgroup, disk, launch, mount, mountpoint};

mod entry;

/// Directory of the notify sockets, in the sandbox.
const NOTIFY_DIR: &str = "/run/hepto/notify";
/// init's own log, in the sandbox.
const LOG_PATH: &str = "/var/log/init.log";

/// Runs as the node's init. Standard input is the socket to the parent. Returns only on error or
/// shutdown.
///
/// # Errors
/// Fails if the exchange with the parent or the poll fails.
pub fn init() -> io::Result<()> {
    let mut parent = Channel::to_parent()?;
    let result = Init::new(&parent.receive(None)?);
    parent.send(&result.as_ref().map(|_| ()))?;
    drop(parent);
    match result {
        Ok(mut init) => init.run(),
        Err(_) => Ok(()),
    }
}

/// Protects init from the OOM killer (proc_pid_oom_score_adj(5)), because its death kills the whole
/// node. kubelet uses the same value.
const INIT_OOM_SCORE_ADJ: &str = "-999";
/// Programs must not inherit the service's own score.
const PROGRAM_OOM_SCORE_ADJ: &str = "0";

/// Lowering the score requires CAP_SYS_RESOURCE; without it, init gets the programs' score.
fn set_oom_score_adj(score: &str) {
    let file = "/proc/self/oom_score_adj";
    let _ = std::fs::write(file, score).or_else(|_| std::fs::write(file, PROGRAM_OOM_SCORE_ADJ));
}

/// One connection to the socket.
struct Client {
    socket: OwnedFd,
    subscribed: bool,
}

struct Init {
    listener: OwnedFd,
    signals: SignalFd,
    /// SIGCHLD and SIGTERM, blocked except while a program is being started.
    blocked: SigSet,
    clients: Vec<Client>,
    programs: BTreeMap<String, Entry>,
    outputs: Vec<Output>,
    logs: BTreeMap<PathBuf, LogFile>,
    /// Whether the host is pure cgroup v2, where programs run in a separate leaf cgroup.
    unified: bool,
    init_log: LogFile,
    /// Whether to exit once the last program has exited.
    shutting_down: bool,
    /// Keeps other nodes from removing this node's mount points until init exits.
    _claim: mountpoint::Claim,
}

impl Init {
    fn new(init_settings: &launch::InitSettings) -> Result<Self, Error> {
        let settings = &init_settings.settings;
        let host = &init_settings.host;
        // Terminal signals are meant for the supervisor, and pods must not inherit the service's
        // OOM score.
        rustix::process::setsid().map_err(|error| Error::namespace("leave the terminal", error))?;
        set_oom_score_adj(INIT_OOM_SCORE_ADJ);
        let groups = disk::reserve_group().map(Gid::from_raw);
        let _ = set_thread_groups(groups.as_slice());
        rustix::process::umask(rustix::fs::Mode::from_raw_mode(0o022));
        let mut blocked = SigSet::empty();
        blocked.add(Signal::SIGCHLD);
        blocked.add(Signal::SIGTERM);
        blocked
            .thread_block()
            .map_err(|error| Error::namespace("block signals", error))?;
        let signals =
            SignalFd::with_flags(&blocked, SfdFlags::SFD_NONBLOCK | SfdFlags::SFD_CLOEXEC)
                .map_err(|error| Error::namespace("wait for signals", error))?;

        // Bind the socket in the host's /run, before /run becomes private.
        let socket = settings.run_directory.join(super::SOCKET);
        let listener = messages::listener(&socket)
            .map_err(|error| Error::file("listen on", &socket, error))?;
        std::fs::set_permissions(&socket, std::fs::Permissions::from_mode(0o600))
            .map_err(|error| Error::file("protect", &socket, error))?;

        let claim = mountpoint::claim(&mount::mount_points(settings, host))?;
        mount::apply(&mount::plan(settings, host, &init_settings.hierarchies)?)?;
        rustix::system::sethostname(settings.node.as_bytes())
            .map_err(|error| Error::namespace("set the hostname", error))?;
        let unified = cgroup::unified(&init_settings.hierarchies);
        if unified {
            cgroup::set_up_root()?;
        }
        std::env::set_current_dir("/")
            .map_err(|error| Error::file("enter", Path::new("/"), error))?;
        std::fs::create_dir_all(NOTIFY_DIR)
            .map_err(|error| Error::file("create", Path::new(NOTIFY_DIR), error))?;
        Ok(Init {
            listener,
            signals,
            blocked,
            clients: Vec::new(),
            programs: BTreeMap::new(),
            outputs: Vec::new(),
            logs: BTreeMap::new(),
            unified,
            init_log: LogFile::open(Path::new(LOG_PATH)),
            shutting_down: false,
            _claim: claim,
        })
    }

    fn run(&mut self) -> io::Result<()> {
        self.log_line("the node's init is ready");
        loop {
            let ready = self.wait()?;
            self.read_outputs(&ready.outputs);
            for id in ready.notified {
                self.read_notify(&id);
            }
            if ready.signal {
                self.handle_signals();
                self.reap();
            }
            if self.shutting_down && !self.programs.values().any(Entry::is_running) {
                return Ok(());
            }
            self.serve(&ready.clients);
            if ready.connection {
                self.accept();
            }
        }
    }

    /// Handles SIGTERM from outside, which a service manager sends when it stops the machine or the
    /// scope and no supervisor is running: forwards it to the programs and exits after them.
    /// SIGTERM from inside the sandbox is ignored.
    fn handle_signals(&mut self) {
        while let Ok(Some(signal)) = self.signals.read_signal() {
            // A sender outside this PID namespace has PID 0.
            if signal.ssi_signo == Signal::SIGTERM as u32 && signal.ssi_pid == 0 {
                self.log_line("received SIGTERM from outside the sandbox");
                self.shutting_down = true;
                let ids: Vec<_> = self.programs.keys().cloned().collect();
                ids.iter()
                    .for_each(|id| self.signal(id, Signal::SIGTERM as i32));
            }
        }
    }

    fn wait(&self) -> io::Result<Ready> {
        let readable = |fd| PollFd::from_borrowed_fd(fd, PollFlags::IN);
        let notifying = || {
            self.programs
                .iter()
                .filter_map(|(id, entry)| Some((id, entry.notify.as_ref()?)))
        };
        let mut fds = vec![
            readable(self.signals.as_fd()),
            readable(self.listener.as_fd()),
        ];
        fds.extend(
            self.outputs
                .iter()
                .map(|output| readable(output.pipe.as_fd())),
        );
        fds.extend(notifying().map(|(_, socket)| readable(socket.as_fd())));
        fds.extend(
            self.clients
                .iter()
                .map(|client| readable(client.socket.as_fd())),
        );
        match poll(&mut fds, None) {
            Ok(_) | Err(rustix::io::Errno::INTR) => {}
            Err(error) => return Err(error.into()),
        }
        let mut ready = fds.iter().map(|fd| !fd.revents().is_empty());
        let mut next = || ready.next().unwrap_or(false);
        // In the order of `fds`.
        let signal = next();
        let connection = next();
        let outputs = self.outputs.iter().map(|_| next()).collect();
        let mut notified = Vec::new();
        for (id, _) in notifying() {
            if next() {
                notified.push(id.clone());
            }
        }
        Ok(Ready {
            signal,
            connection,
            outputs,
            notified,
            clients: self.clients.iter().map(|_| next()).collect(),
        })
    }

    fn read_outputs(&mut self, ready: &[bool]) {
        let mut ready = ready.iter();
        let logs = &mut self.logs;
        self.outputs.retain_mut(|output| {
            let ready = ready.next().copied().unwrap_or(false);
            !ready || output.drain(logs)
        });
    }

    fn read_notify(&mut self, id: &str) {
        let mut buffer = [0; 8192];
        while let Some(entry) = self.programs.get_mut(id) {
            let Some(Ok(length)) = entry.notify.as_ref().map(|socket| socket.recv(&mut buffer))
            else {
                return;
            };
            let text = String::from_utf8_lossy(&buffer[..length]).into_owned();
            for (key, value) in text.lines().filter_map(|line| line.split_once('=')) {
                entry.notified.insert(key.into(), value.into());
            }
            self.broadcast(&Event::Notify {
                id: id.into(),
                text,
            });
        }
    }

    /// Reaps all exited children: programs and the node's orphans.
    fn reap(&mut self) {
        while let Ok(Some((pid, status))) = rustix::process::wait(WaitOptions::NOHANG) {
            let pid = pid.as_raw_nonzero().get();
            let status = match (status.exit_status(), status.terminating_signal()) {
                (Some(code), _) => Status::Code(code),
                (None, signal) => Status::Signal(signal.unwrap_or_default()),
            };
            let running = |entry: &&mut Entry| entry.pid == pid && entry.is_running();
            let Some(entry) = self.programs.values_mut().find(running) else {
                continue;
            };
            entry.exit_status = Some(status);
            let id = entry.program.id.clone();
            // It may have written since the last poll. Its last lines must be on disk when its exit
            // is reported.
            self.outputs
                .retain_mut(|output| output.drain(&mut self.logs));
            // Deliver its last notifications first, then close the socket.
            self.read_notify(&id);
            if let Some(entry) = self.programs.get_mut(&id) {
                entry.notify = None;
            }
            self.log_line(&format!("{id} (pid {pid}) exited: {status:?}"));
            self.broadcast(&Event::Exited { id, pid, status });
        }
    }

    fn accept(&mut self) {
        use rustix::net::{SocketFlags, accept_with};
        while let Ok(socket) =
            accept_with(&self.listener, SocketFlags::CLOEXEC | SocketFlags::NONBLOCK)
        {
            self.clients.push(Client {
                socket,
                subscribed: false,
            });
        }
    }

    fn serve(&mut self, ready: &[bool]) {
        let mut disconnected = Vec::new();
        for index in (0..ready.len()).filter(|index| ready[*index]) {
            match messages::recv_message::<Request>(&self.clients[index].socket) {
                Ok(request) => {
                    if self.handle_request(index, request).is_err() {
                        disconnected.push(index);
                    }
                }
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                Err(_) => disconnected.push(index),
            }
        }
        for index in disconnected.into_iter().rev() {
            self.clients.remove(index);
        }
    }

    fn handle_request(&mut self, index: usize, request: Request) -> io::Result<()> {
        match request {
            Request::Hello { version, watch } => {
                let socket = &self.clients[index].socket;
                let programs = self.programs.values().map(|entry| ProgramInfo {
                    id: entry.program.id.clone(),
                    argv: entry.program.argv.clone(),
                    pid: entry.is_running().then_some(entry.pid),
                });
                messages::send_message(
                    socket,
                    &Response::Hello {
                        version: VERSION,
                        programs: programs.collect(),
                    },
                )?;
                if version == VERSION && watch {
                    self.programs
                        .values()
                        .flat_map(Entry::replay_events)
                        .try_for_each(|event| {
                            messages::send_message(socket, &Response::Event(event))
                        })?;
                    self.clients[index].subscribed = true;
                }
            }
            Request::Spawn(program) => self.spawn(program),
            Request::Signal { id, signal } => self.signal(&id, signal),
        }
        Ok(())
    }

    fn spawn(&mut self, program: Program) {
        let id = program.id.clone();
        if self.programs.get(&id).is_some_and(Entry::is_running) {
            let why = text!(sandbox_program_running).to_string();
            return self.broadcast(&Event::Failed {
                id: id.clone(),
                error: Error::Program { program: id, why },
            });
        }
        let path = program.argv.first().cloned().unwrap_or_default();
        match self.start(&path, program) {
            Ok(entry) => {
                self.log_line(&format!("{id} started, pid {}", entry.pid));
                let pid = entry.pid;
                self.programs.insert(id.clone(), entry);
                self.broadcast(&Event::Spawned { id, pid });
            }
            Err(why) => {
                self.log_line(&format!("{id}: {path} was not started: {why}"));
                let error = Error::Program {
                    program: path,
                    why: why.to_string(),
                };
                self.broadcast(&Event::Failed { id, error });
            }
        }
        // A SIGCHLD may have been lost while it was unblocked.
        self.reap();
    }

    fn start(&mut self, path: &str, program: Program) -> io::Result<Entry> {
        let (pipe, writer) = io::pipe()?;
        rustix::io::ioctl_fionbio(&pipe, true)?;
        let mut command = Command::new(path);
        command
            .args(program.argv.iter().skip(1))
            .env_clear()
            .envs(program.env.iter().map(|(k, v)| (k, v)));
        command
            .stdin(Stdio::null())
            .stdout(writer.try_clone()?)
            .stderr(writer)
            .process_group(0);
        let notify = program
            .notify
            .then(|| notify_socket(&program.id))
            .transpose()?;
        if notify.is_some() {
            command.env("NOTIFY_SOCKET", notify_path(&program.id));
        }
        let pid = self.spawn_in_cgroup(&mut command)?;
        self.outputs.push(Output {
            pipe,
            log: program.log.clone(),
        });
        Ok(Entry {
            pid: pid.cast_signed(),
            program,
            exit_status: None,
            notify,
            notified: BTreeMap::new(),
        })
    }

    /// The child inherits init's current signal mask, cgroup and OOM score, so all three are
    /// switched around the spawn.
    fn spawn_in_cgroup(&self, command: &mut Command) -> io::Result<u32> {
        if self.unified {
            cgroup::move_to("k3s").map_err(io::Error::other)?;
        }
        self.blocked.thread_unblock()?;
        set_oom_score_adj(PROGRAM_OOM_SCORE_ADJ);
        let child = command.spawn();
        set_oom_score_adj(INIT_OOM_SCORE_ADJ);
        self.blocked.thread_block()?;
        if self.unified {
            cgroup::move_to("init").map_err(io::Error::other)?;
        }
        // `reap` waits for the child.
        child.map(|child| child.id())
    }

    fn signal(&mut self, id: &str, signal: i32) {
        let Some(entry) = self.programs.get(id).filter(|entry| entry.is_running()) else {
            return;
        };
        // It has not been reaped, so its PID cannot have been reused.
        if let Ok(signal) = Signal::try_from(signal) {
            let _ = kill(Pid::from_raw(entry.pid), signal);
        }
    }

    /// Sends an event to all subscribers. A slow client is disconnected and has to reconnect.
    fn broadcast(&mut self, event: &Event) {
        let event = Response::Event(event.clone());
        for client in self.clients.iter_mut().filter(|client| client.subscribed) {
            if messages::send_message(&client.socket, &event).is_err() {
                client.subscribed = false;
                let _ = rustix::net::shutdown(&client.socket, rustix::net::Shutdown::Both);
            }
        }
    }

    fn log_line(&mut self, line: &str) {
        let now = std::time::SystemTime::now()
            .duration_since(std::time::UNIX_EPOCH)
            .unwrap_or_default();
        // Unix time, in the format of `dmesg` and `journalctl -o short-unix`.
        let text = format!("{}.{:03} {line}\n", now.as_secs(), now.subsec_millis());
        self.init_log.write(text.as_bytes());
    }
}

/// The descriptors that the poll reported as ready.
struct Ready {
    signal: bool,
    connection: bool,
    outputs: Vec<bool>,
    notified: Vec<String>,
    clients: Vec<bool>,
}

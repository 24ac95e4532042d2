//! The host of a test, and the nodes on it.

use std::fs;
use std::future::Future;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use hepto_tests::{TIMEOUT, cgroups, cluster_name, isolated, scale_timeout};

use nix::unistd::Pid;

use hepto_sandbox::{Event, Program, Sandbox, Settings, Status};

/// Time between SIGTERM and SIGKILL, for tests that do not depend on a graceful exit.
pub const GRACE: Duration = Duration::from_secs(1);
/// The binary under test.
pub const HEPTO: &str = env!("CARGO_BIN_EXE_hepto-node");

/// Directories that a host without k3s lacks, and that a node mounts over.
const MOUNT_POINTS: [&str; 6] = [
    "/etc/cni",
    "/etc/rancher",
    "/opt/cni",
    "/var/lib/rancher",
    "/var/lib/kubelet",
    "/var/lib/cni",
];

/// Runs a test on a host of its own.
pub fn on_host(test: impl Future<Output = Result<()>>) {
    isolated(|| {
        mount_private_directories().expect("a private host");
        block_on(test).unwrap_or_else(|error| panic!("{error:#}"));
    });
}

/// Builds a command that runs an ignored test of this program, as a process that can be killed.
pub fn helper_process(name: &str) -> Result<Command> {
    let mut command = Command::new(std::env::current_exe()?);
    command.args(["--exact", name, "--ignored", "--nocapture", "--quiet"]);
    Ok(command)
}

/// Mounts private file systems over everything that the tests write to.
fn mount_private_directories() -> Result<()> {
    // The default size, half of the memory, may be less than a disk limit and the host's reserve.
    for dir in ["/srv", "/mnt"] {
        run("mount", &["-t", "tmpfs", "-o", "size=8G", "tmpfs", dir])?;
    }
    // Mount points are created in /etc, /opt and /var/lib, and concurrent tests use the same paths.
    for (index, dir) in ["/etc", "/opt", "/var"].iter().enumerate() {
        let upper = format!("/mnt/upper{index}");
        let work = format!("/mnt/work{index}");
        fs::create_dir(&upper)?;
        fs::create_dir(&work)?;
        let options = format!("lowerdir={dir},upperdir={upper},workdir={work}");
        run("mount", &["-t", "overlay", "overlay", "-o", &options, dir])?;
    }
    for path in MOUNT_POINTS.iter().filter(|path| Path::new(path).exists()) {
        fs::remove_dir_all(path)?;
    }
    for dir in ["/run/netns", "/run/hepto", "/mnt/keys", "/srv/data"] {
        fs::create_dir(dir)?;
    }
    fs::write("/mnt/keys/overlay.key", "secret")?;
    fs::write("/srv/data/file", "data")?;
    Ok(())
}

/// Runs a command that must succeed, and returns its standard output.
pub fn run(program: &str, arguments: &[&str]) -> Result<String> {
    let output = Command::new(program)
        .args(arguments)
        .output()
        .with_context(|| format!("cannot run {program}"))?;
    stdout_of(output).with_context(|| format!("{program} {}", arguments.join(" ")))
}

/// Runs a script on the host, which must succeed.
pub fn shell(script: &str) -> Result<String> {
    run("sh", &["-ec", script])
}

/// Mounts a new file system of 512 MiB from `/mnt/NAME.img`.
pub fn mount_disk(name: &str, file_system: &str, point: &str) -> Result<()> {
    let image = format!("/mnt/{name}.img");
    shell(&format!(
        "truncate -s 512M {image}; mkfs.{file_system} -q {image}"
    ))?;
    shell(&format!("mkdir -p {point}; mount -o loop {image} {point}")).map(drop)
}

fn stdout_of(output: Output) -> Result<String> {
    let errors = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{}: {errors}", output.status);
    Ok(String::from_utf8(output.stdout)?.trim_end().to_owned())
}

/// A node of the test's cluster.
pub struct Node {
    pub settings: Settings,
}

impl Node {
    /// Creates only the node's network namespace.
    pub fn new(node: &str) -> Result<Node> {
        let cluster = cluster_name();
        let netns = PathBuf::from(format!("/run/netns/hepto-{cluster}.{node}"));
        if !netns.exists() {
            fs::write(&netns, "")?;
            run("unshare", &[&format!("--net={}", netns.display()), "true"])?;
        }
        let settings = Settings {
            node: node.into(),
            directory: Path::new("/srv").join(node),
            storage: "/srv".into(),
            data: vec!["/srv/data".into()],
            netns,
            run_directory: format!("/run/hepto/{cluster}.{node}").into(),
            hosts: hepto_sandbox::hosts(&[(node.into(), vec!["10.44.7.9".parse()?])]),
            resolv_conf: "nameserver 192.0.2.53\n".into(),
            hidden: vec!["/mnt/keys".into()],
            visible: Vec::new(),
            limits: hepto_sandbox::Limits::default(),
            volumes: Default::default(),
            executable: HEPTO.into(),
            cluster,
        };
        Ok(Node { settings })
    }

    /// Starts a node with the default settings.
    pub async fn running() -> Result<(Node, Sandbox)> {
        let node = Node::new("grumpy")?;
        let sandbox = node.start().await?;
        Ok((node, sandbox))
    }

    /// Stops the sandbox, which must leave nothing behind.
    pub async fn stop(&self, sandbox: Sandbox) -> Result<()> {
        stop(sandbox, GRACE).await?;
        self.ensure_cleaned_up()
    }

    pub async fn start(&self) -> Result<Sandbox> {
        Sandbox::start_or_adopt(&self.settings)
            .await
            .context(format!("start {}", self.settings.node))
    }

    /// Runs a shell script in the node, which must succeed. `$PODS` is kubelet's cgroup.
    pub fn shell(&self, script: &str) -> Result<String> {
        stdout_of(self.exec(&["--", "sh", "-c", &format!("{PODS}{script}")])?)
            .with_context(|| format!("in {}: {script}", self.settings.node))
    }

    /// `hepto-node exec` with any arguments.
    pub fn exec(&self, arguments: &[&str]) -> Result<Output> {
        let mut command = Command::new(HEPTO);
        command
            .args(["exec", "--node", &self.settings.node])
            .args(arguments);
        Ok(command.output()?)
    }

    /// Returns the host PID of the node's init.
    pub fn init(&self) -> Result<Pid> {
        Ok(Pid::from_raw(
            hepto_sandbox::programs(&self.settings.run_directory)?.pid,
        ))
    }

    /// Returns a program's output so far.
    pub fn log(&self, id: &str) -> String {
        fs::read_to_string(self.settings.directory.join(format!("log/{id}.log")))
            .unwrap_or_default()
    }

    /// Fails if anything of the node is left on the host except its network namespace and storage.
    pub fn ensure_cleaned_up(&self) -> Result<()> {
        let left: Vec<_> = fs::read_dir(&self.settings.run_directory)?
            .flatten()
            .map(|entry| entry.file_name())
            // These belong to the supervisor, not to the sandbox.
            .filter(|name| {
                !["hosts", "resolv.conf", "wireguard"]
                    .iter()
                    .any(|own| name == own)
            })
            .collect();
        ensure!(left.is_empty(), "left in the run directory: {left:?}");
        let cgroups = cgroups(&format!("{}.{}", self.settings.cluster, self.settings.node));
        ensure!(cgroups.is_empty(), "left: {cgroups:?}");
        for path in MOUNT_POINTS {
            ensure!(!Path::new(path).exists(), "left: {path}");
        }
        Ok(())
    }
}

/// A shell script as a program.
pub fn script(id: &str, script: &str) -> Program {
    Program {
        id: id.into(),
        argv: vec!["/bin/sh".into(), "-c".into(), script.into()],
        env: hepto_sandbox::environment(),
        notify: false,
        log: format!("/var/log/{id}.log").into(),
    }
}

/// Whether this host is pure cgroup v2.
pub fn unified() -> bool {
    Path::new("/sys/fs/cgroup/cgroup.procs").exists()
}

/// Script prefix that sets `$PODS` to kubelet's pod cgroup in one hierarchy.
const PODS: &str = "export PODS=/sys/fs/cgroup/kubepods\n\
                    [ -e /sys/fs/cgroup/cgroup.procs ] || PODS=/sys/fs/cgroup/pids/kubepods\n";

/// Runs a test's future on a single thread, as `hepto-node run` does.
pub fn block_on<T>(future: impl Future<Output = Result<T>>) -> Result<T> {
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?
        .block_on(future)
}

/// Waits for the next event, with a timeout.
pub async fn next_event(sandbox: &mut Sandbox) -> Result<Event> {
    tokio::time::timeout(scale_timeout(TIMEOUT), sandbox.event())
        .await
        .context("timed out waiting for an event")
}

/// Starts a program and returns its PID in the sandbox.
pub async fn spawn(sandbox: &mut Sandbox, program: Program) -> Result<i32> {
    sandbox.spawn(&program).await?;
    expect_spawn(sandbox, &program.id).await
}

/// Fails unless the next event is the start of this program. Returns its PID.
pub async fn expect_spawn(sandbox: &mut Sandbox, program: &str) -> Result<i32> {
    match next_event(sandbox).await? {
        Event::Spawned { id, pid } if id == program => Ok(pid),
        other => bail!("{other:?} instead of Spawned"),
    }
}

/// Fails unless the next event is this exit of the program `k3s`.
pub async fn expect_exit(sandbox: &mut Sandbox, pid: i32, status: Status) -> Result<()> {
    let event = next_event(sandbox).await?;
    let id = "k3s".into();
    ensure!(event == Event::Exited { id, pid, status }, "{event:?}");
    Ok(())
}

/// Waits for a condition, with a timeout.
pub async fn wait_until(description: &str, mut condition: impl FnMut() -> bool) -> Result<()> {
    let start = Instant::now();
    while !condition() {
        ensure!(
            start.elapsed() < scale_timeout(TIMEOUT),
            "timed out waiting for: {description}"
        );
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    Ok(())
}

/// Stops the sandbox and fails on any error.
pub async fn stop(sandbox: Sandbox, grace: Duration) -> Result<()> {
    let errors = sandbox.stop(grace).await;
    ensure!(errors.is_empty(), "stop: {errors:?}");
    Ok(())
}

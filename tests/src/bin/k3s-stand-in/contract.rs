//! Everything that k3s, the kubelet and containerd require of their environment. All violations are
//! collected, each with a one-line message.

mod config_files;

use std::fs;
use std::net::{IpAddr, ToSocketAddrs};
use std::os::unix::fs::FileTypeExt;
use std::path::Path;

use crate::config::Config;

/// Directories that must be writable mounts of the node.
const PRIVATE_DIRS: [&str; 10] = [
    "/var/lib/rancher/k3s",
    "/var/lib/kubelet",
    "/var/lib/cni",
    "/var/log",
    "/etc/rancher",
    "/etc/cni",
    "/opt/cni",
    "/run",
    "/tmp",
    "/dev/shm",
];
/// Files that must be mounts of the node.
const PRIVATE_FILES: [&str; 4] = [
    "/etc/hosts",
    "/etc/hostname",
    "/etc/resolv.conf",
    "/etc/machine-id",
];
/// Host-wide sysctls that the kubelet writes. They must be masked by private files.
const SYSCTLS: [(&str, &str); 3] = [
    ("/proc/sys/vm/overcommit_memory", "1"),
    ("/proc/sys/kernel/panic", "10"),
    ("/proc/sys/kernel/panic_on_oops", "1"),
];
/// The only environment variables allowed.
const ALLOWED_ENV: [&str; 10] = [
    "CATTLE_ELECTION_RETRY_PERIOD",
    "PATH",
    "HOME",
    "NOTIFY_SOCKET",
    "HTTP_PROXY",
    "HTTPS_PROXY",
    "NO_PROXY",
    "http_proxy",
    "https_proxy",
    "no_proxy",
];

/// Messages of the failed checks.
#[derive(Default)]
struct Violations(Vec<String>);

impl Violations {
    fn require(&mut self, condition: bool, line: impl Into<String>) {
        if !condition {
            self.0.push(line.into());
        }
    }
}

/// Runs all checks and returns the violations.
pub fn check(config: &Config) -> Vec<String> {
    let mut violations = Violations::default();
    config_files::check(config, &mut violations);
    environment(&mut violations);
    process(config, &mut violations);
    mounts(&mut violations);
    cgroups(&mut violations);
    containerd(config, &mut violations);
    network(config, &mut violations);
    violations.0
}

fn environment(violations: &mut Violations) {
    for (name, _) in std::env::vars_os() {
        let name = name.to_string_lossy().into_owned();
        violations.require(
            ALLOWED_ENV.contains(&name.as_str()),
            format!("{name} is in the environment"),
        );
    }
    for name in ["PATH", "HOME"] {
        violations.require(
            std::env::var_os(name).is_some(),
            format!("{name} is not in the environment"),
        );
    }
    let socket = std::env::var_os("NOTIFY_SOCKET").unwrap_or_default();
    let is_socket = fs::metadata(&socket).is_ok_and(|metadata| metadata.file_type().is_socket());
    violations.require(
        is_socket,
        format!("NOTIFY_SOCKET ({}) is not a socket", socket.display()),
    );
}

fn process(config: &Config, violations: &mut Violations) {
    let own = std::process::id();
    violations.require(own != 1, "k3s is PID 1: nobody would reap the shims");
    let parent = nix::unistd::getppid().as_raw();
    violations.require(
        parent == 1,
        format!("k3s is a child of {parent}, not of the node's init"),
    );
    let init = fs::read("/proc/1/cmdline").unwrap_or_default();
    violations.require(
        init.split(|byte| *byte == 0).any(|word| word == b"init"),
        "PID 1 is not hepto-node's init",
    );
    let this = fs::read_link("/proc/self").unwrap_or_default();
    violations.require(
        this == Path::new(&own.to_string()),
        "/proc is of another pid namespace",
    );
    let host = fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    violations.require(
        host.trim() == config.node,
        format!("the hostname is {}", host.trim()),
    );
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mask = |name: &str| {
        let line = status
            .lines()
            .find_map(|line| line.strip_prefix(name))
            .unwrap_or("0");
        // Ignore real-time signals (32 and up): the C library reserves the first two.
        u64::from_str_radix(line.trim(), 16).unwrap_or(u64::MAX) & 0x7fff_ffff
    };
    // The Rust runtime ignores SIGPIPE (13), and `run` has just blocked SIGTERM (15).
    let ignored = mask("SigIgn:") & !(1 << 12);
    let blocked = mask("SigBlk:") & !(1 << 14);
    violations.require(ignored == 0, format!("signals are ignored: {ignored:#x}"));
    violations.require(blocked == 0, format!("signals are blocked: {blocked:#x}"));
    let score = fs::read_to_string("/proc/self/oom_score_adj").unwrap_or_default();
    violations.require(
        score.trim() == "0",
        format!("oom_score_adj is {}", score.trim()),
    );
    descriptors(violations);
}

/// Checks that only the three standard descriptors are inherited.
fn descriptors(violations: &mut Violations) {
    for entry in fs::read_dir("/proc/self/fd")
        .into_iter()
        .flatten()
        .flatten()
    {
        let target = fs::read_link(entry.path()).unwrap_or_default();
        // `read_dir` holds a descriptor of the directory itself.
        let listing = target.starts_with("/proc") && target.ends_with("fd");
        let standard = ["0", "1", "2"]
            .iter()
            .any(|name| entry.file_name() == *name);
        let name = entry.file_name();
        violations.require(
            standard || listing || target.as_os_str().is_empty(),
            format!(
                "descriptor {} ({}) was handed down",
                name.display(),
                target.display()
            ),
        );
    }
}

fn mounts(violations: &mut Violations) {
    let table = fs::read_to_string("/proc/self/mountinfo").unwrap_or_default();
    // proc_pid_mountinfo(5): the fifth field is the mount point; a dash ends the optional fields.
    let mount_at = |point: &str| {
        table
            .lines()
            .rfind(|line| line.split(' ').nth(4) == Some(point))
    };
    let shared = |line: &str| {
        let optional = line.split(' ').skip(6);
        optional
            .take_while(|field| *field != "-")
            .any(|field| field.starts_with("shared:"))
    };
    violations.require(
        mount_at("/").is_some_and(shared),
        "/ is not a shared mount: HostToContainer mounts would fail",
    );
    for dir in PRIVATE_DIRS {
        violations.require(
            mount_at(dir).is_some(),
            format!("{dir} is not the node's own mount"),
        );
        let probe = Path::new(dir).join(format!(".stand-in-{}", std::process::id()));
        let written = fs::write(&probe, "x").and_then(|()| fs::remove_file(&probe));
        violations.require(
            written.is_ok(),
            format!("{dir} cannot be written: {written:?}"),
        );
    }
    for file in PRIVATE_FILES {
        // /etc/resolv.conf is a symlink on most hosts.
        let target = fs::canonicalize(file).unwrap_or_default();
        violations.require(
            mount_at(&target.to_string_lossy()).is_some(),
            format!("{file} is not the node's own mount"),
        );
    }
    let id = fs::read_to_string("/etc/machine-id").unwrap_or_default();
    violations.require(
        id.trim().len() == 32,
        "/etc/machine-id does not hold 32 digits",
    );
    for (path, value) in SYSCTLS {
        // If the file is not masked, a write would change the host: only report it.
        if mount_at(path).is_none() {
            violations.require(false, format!("{path} is the machine's own"));
            continue;
        }
        let written = fs::write(path, value);
        let read = fs::read_to_string(path).unwrap_or_default();
        violations.require(
            written.is_ok() && read.trim() == value,
            format!("{path} does not take {value}"),
        );
    }
    let log = fs::File::open("/dev/kmsg");
    violations.require(
        log.is_ok(),
        "/dev/kmsg cannot be opened: the kubelet would exit",
    );
    violations.require(
        Path::new("/sys/class/net/lo").exists(),
        "/sys is missing, or of another network namespace",
    );
    let address = std::env::var_os("NOTIFY_SOCKET").unwrap_or_default();
    violations.require(
        !Path::new("/run/hepto").exists() || address.to_string_lossy().starts_with("/run/hepto"),
        "the control sockets of /run/hepto are seen inside",
    );
}

/// Checks that the node's cgroup is the root of its namespace, and that child cgroups can be
/// created in it, as the kubelet does.
fn cgroups(violations: &mut Violations) {
    let own = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    for line in own.lines() {
        let path = line.splitn(3, ':').nth(2).unwrap_or_default();
        violations.require(
            !path.starts_with("/.."),
            format!("outside of the node's own cgroup: {line}"),
        );
    }
    let hierarchies = crate::pod::hierarchies();
    violations.require(
        !hierarchies.is_empty(),
        "no cgroup hierarchy is mounted on /sys/fs/cgroup",
    );
    for hierarchy in hierarchies {
        let dir = hierarchy.join(format!("stand-in-{}", std::process::id()));
        let created = fs::create_dir(&dir).and_then(|()| fs::remove_dir(&dir));
        violations.require(
            created.is_ok(),
            format!(
                "no cgroup can be made in {}: {created:?}",
                hierarchy.display()
            ),
        );
    }
}

/// If OOM scores cannot be lowered, containerd must be configured for that, in the form that this
/// k3s version reads.
fn containerd(config: &Config, violations: &mut Violations) {
    const CAP_SYS_RESOURCE: u32 = 24;
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let set = status.lines().find_map(|line| line.strip_prefix("CapEff:"));
    let set = set.and_then(|set| u64::from_str_radix(set.trim(), 16).ok());
    let lacks = set.is_none_or(|set| set >> CAP_SYS_RESOURCE & 1 == 0);
    let dir = config.data.join("agent/etc/containerd");
    violations.require(
        dir.join("config-v3.toml.d/hepto-oom-score.toml").exists() == lacks,
        "containerd is told to leave OOM scores alone, or is not, and should not",
    );
    let sync = fs::read_to_string(dir.join("config-v3.toml.d/hepto-sync.toml"));
    violations.require(
        sync.is_ok_and(|text| text.contains(" sync_fs = true")),
        "containerd would not sync the layers that it unpacks",
    );
    let template = fs::read_to_string(dir.join("config-v3.toml.tmpl")).unwrap_or_default();
    violations.require(
        template.contains("\nimports = ") == (crate::version::minor() < 35),
        "containerd's configuration would name the folder of further files never, or twice",
    );
}

fn network(config: &Config, violations: &mut Violations) {
    let link = config.text("flannel-iface").unwrap_or_default();
    let on_link: Vec<IpAddr> = nix::ifaddrs::getifaddrs()
        .into_iter()
        .flatten()
        .filter(|interface| interface.interface_name == link)
        .filter_map(|interface| {
            let address = interface.address?;
            let v4 = address.as_sockaddr_in().map(|v4| IpAddr::V4(v4.ip()));
            v4.or_else(|| Some(IpAddr::V6(address.as_sockaddr_in6()?.ip())))
        })
        .collect();
    for address in &config.addresses {
        violations.require(
            on_link.contains(address),
            format!("node-ip {address} is not on flannel-iface {link:?}"),
        );
    }
    let names = (config.node.as_str(), 0u16).to_socket_addrs();
    let resolved: Vec<IpAddr> = names
        .into_iter()
        .flatten()
        .map(|address| address.ip())
        .collect();
    for address in &config.addresses {
        violations.require(
            resolved.contains(address),
            format!("{} does not resolve to {address}", config.node),
        );
    }
}

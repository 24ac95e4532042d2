//! Checks of the host: kernel, clock, memory, cgroups, limits and conflicting processes.
//!
//! All files are read relative to a root directory, so that tests can substitute a fake one.

mod board;
mod modules;
pub(super) mod router;

use std::net::{SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::time::SystemTime;
use std::{fs, io};

use hepto_config::{Config, Mode};
use hepto_daemon::kernel_version;
use hepto_diagnostic::diagnostic;
use hepto_net::Interface;

use super::CheckResult;

/// The minimum memory of a k3s agent and a k3s server, in bytes, from k3s's requirements page.
const AGENT_MEMORY: u64 = 512 << 20;
const SERVER_MEMORY: u64 = 2 << 30;
/// The minimum share of the installed memory that remains after firmware, kernel and GPU
/// reservations.
const USABLE_MEMORY_PERCENT: u64 = 85;
/// Below this, pods that watch files fail with "too many open files".
const MIN_INOTIFY_INSTANCES: u64 = 512;

/// Runs all host checks, without changing anything.
pub fn check(config: &Config) -> Vec<CheckResult> {
    let host = Host::new("/");
    let is_v6 = |address: &ipnet::IpNet| address.addr().is_ipv6();
    let mut findings = vec![
        host.namespaces(config.k3s.is_some()),
        tun(),
        host.clock(&config.path),
        host.conflicting_processes(),
    ];
    findings.extend(kernel_version());
    findings.push(host.interface(&config.network.interface, config.network.mode));
    findings.push(host.ipv6(config.network.auto || config.network.addresses.iter().any(is_v6)));
    findings.extend(config.metrics.listen.map(|listen| {
        let is_running = hepto_net::namespace::path(&config.namespace()).exists();
        metrics(listen, is_running)
    }));
    if let Some(k3s) = &config.k3s {
        findings.push(host.memory(config.is_master()));
        findings.push(host.controllers());
        findings.extend(host.cgroup_v1(&k3s.args));
        findings.extend(host.modules());
        findings.push(host.inotify());
        findings.extend(host.certificate_authorities());
        findings.extend(host.selinux());
        findings.extend(host.pages(rustix::param::page_size()));
        findings.extend(host.swap());
        findings.extend(host.storage_on_sd_card(&config.node.storage, config.is_master()));
    }
    findings
}

/// The host's file system, at `/` or at a fake root in tests.
struct Host {
    root: PathBuf,
}

/// Reports a kernel that is too old.
fn kernel_version() -> Option<CheckResult> {
    let release = kernel_version::too_old()?;
    let diagnostic = diagnostic!(E_PREFLIGHT_KERNEL::too_old, release);
    Some(CheckResult::failed("machine.kernel-age", diagnostic))
}

fn tun() -> CheckResult {
    let check = "machine.tun";
    match fs::File::options()
        .read(true)
        .write(true)
        .open("/dev/net/tun")
    {
        Ok(_) => CheckResult::ok(check, "/dev/net/tun opens"),
        Err(error) => CheckResult::failed(check, diagnostic!(E_PREFLIGHT_TUN, error)),
    }
}

impl Host {
    fn new(root: impl Into<PathBuf>) -> Host {
        Host { root: root.into() }
    }

    /// Resolves an absolute path relative to the root.
    fn path(&self, path: &str) -> PathBuf {
        self.root.join(path.trim_start_matches('/'))
    }

    fn read(&self, path: &str) -> Option<String> {
        Some(fs::read_to_string(self.path(path)).ok()?.trim().to_owned())
    }

    fn namespaces(&self, sandbox: bool) -> CheckResult {
        let check = "machine.kernel";
        let release = self.read("/proc/sys/kernel/osrelease").unwrap_or_default();
        let required: &[&str] = match sandbox {
            true => &["net", "mnt", "pid", "uts", "ipc", "cgroup"],
            false => &["net", "mnt"],
        };
        let missing: Vec<&str> = required
            .iter()
            .copied()
            .filter(|kind| !self.path("/proc/self/ns").join(kind).exists())
            .collect();
        match missing.is_empty() {
            true => CheckResult::ok(
                check,
                format!("Linux {release} has the namespaces that a node needs"),
            ),
            false => {
                let types = missing.join(", ");
                CheckResult::failed(
                    check,
                    diagnostic!(E_PREFLIGHT_KERNEL::namespaces, release, types),
                )
            }
        }
    }

    /// Unlike hepto-node, containerd has no built-in ones, and it does not get `SSL_CERT_FILE`.
    fn certificate_authorities(&self) -> Option<CheckResult> {
        let mut bundles = hepto_http::SYSTEM_CA_BUNDLES.iter();
        let exists = bundles
            .any(|path| fs::metadata(self.path(path)).is_ok_and(|metadata| metadata.len() > 0));
        let warning = || {
            CheckResult::failed(
                "machine.certificates",
                diagnostic!(W_PREFLIGHT_CERTIFICATES),
            )
        };
        (!exists).then(warning)
    }

    /// Detects a clock that is unset or was set back: it is earlier than the mtime of existing
    /// files.
    fn clock(&self, config: &Path) -> CheckResult {
        let check = "machine.clock";
        let now = SystemTime::now();
        let written = [&self.path("/proc/self/exe"), config]
            .into_iter()
            .filter_map(|path| fs::metadata(path).ok()?.modified().ok())
            .max();
        // A file system may round up to a second or two.
        match written.and_then(|written| written.duration_since(now).ok()) {
            Some(behind) if behind.as_secs() > 5 => CheckResult::failed(
                check,
                diagnostic!(W_PREFLIGHT_CLOCK, seconds = behind.as_secs()),
            ),
            _ => CheckResult::ok(check, "the clock is later than the timestamps on disk"),
        }
    }

    /// Detects an old hepto deployment or a k3s on the host, which would use the same addresses and
    /// ports.
    fn conflicting_processes(&self) -> CheckResult {
        let check = "machine.neighbours";
        let own_pid_namespace = fs::read_link(self.path("/proc/self/ns/pid")).ok();
        let mut names: Vec<String> = fs::read_dir(self.path("/proc"))
            .into_iter()
            .flatten()
            .filter_map(|entry| {
                let path = entry.ok()?.path();
                let name = fs::read_to_string(path.join("comm")).ok()?;
                let name = name.trim();
                let is_old = name == "wesher" || name.starts_with("k3s") || name == "kubelet";
                // A node's k3s runs in its own PID namespace. wesher under Podman may or may not.
                let is_ours = name != "wesher"
                    && fs::read_link(path.join("ns/pid")).ok() != own_pid_namespace;
                (is_old && !is_ours).then(|| name.to_owned())
            })
            .collect();
        names.sort();
        names.dedup();
        match names.is_empty() {
            true => CheckResult::ok(check, "no wesher, k3s or kubelet runs on the host"),
            false => {
                let programs = names.join(", ");
                CheckResult::failed(check, diagnostic!(W_PREFLIGHT_NEIGHBOURS, programs))
            }
        }
    }

    fn interface(&self, name: &str, mode: Mode) -> CheckResult {
        let check = "machine.interface";
        let all = hepto_net::interfaces().unwrap_or_default();
        let Some(interface) = all.iter().find(|interface| interface.has_name(name)) else {
            return CheckResult::failed(
                check,
                diagnostic!(E_PREFLIGHT_INTERFACE, interface = name),
            );
        };
        if mode == Mode::Macvlan && Interface::is_wireless(&self.path("/sys"), &interface.name) {
            return CheckResult::failed(check, diagnostic!(E_PREFLIGHT_WIFI, interface = name));
        }
        match interface.up {
            true => CheckResult::ok(check, format!("{name} is up and has a carrier")),
            false => CheckResult::failed(check, diagnostic!(E_PREFLIGHT_LINK, interface = name)),
        }
    }

    fn ipv6(&self, required: bool) -> CheckResult {
        let check = "machine.ipv6";
        if self.path("/proc/net/if_inet6").exists() {
            return CheckResult::ok(check, "the kernel has IPv6");
        }
        match required {
            true => CheckResult::failed(check, diagnostic!(E_PREFLIGHT_IPV6)),
            false => CheckResult::failed(check, diagnostic!(W_PREFLIGHT_IPV6)),
        }
    }

    fn memory(&self, is_master: bool) -> CheckResult {
        let check = "machine.memory";
        let total = self.read("/proc/meminfo").and_then(|text| {
            let line = text
                .lines()
                .find_map(|line| line.strip_prefix("MemTotal:"))?
                .trim();
            line.strip_suffix(" kB")?.parse::<u64>().ok()
        });
        let Some(total) = total.map(|total| total << 10) else {
            return CheckResult::ok(check, "the kernel does not report the amount of memory");
        };
        let (role, required) = match is_master {
            true => ("server", SERVER_MEMORY),
            false => ("agent", AGENT_MEMORY),
        };
        let size = total >> 20;
        if total >= required / 100 * USABLE_MEMORY_PERCENT {
            return CheckResult::ok(check, format!("{size} MiB of memory"));
        }
        let diagnostic = diagnostic!(W_PREFLIGHT_MEMORY, size, role, required = required >> 20);
        CheckResult::failed(check, diagnostic)
    }

    /// Checks for the memory, cpu and pids controllers, without which the kubelet does not start.
    fn controllers(&self) -> CheckResult {
        let check = "machine.cgroups";
        let v2 = self.read("/sys/fs/cgroup/cgroup.controllers");
        let available: Vec<String> = match &v2 {
            Some(controllers) => controllers.split_whitespace().map(str::to_owned).collect(),
            None => enabled_controllers(&self.read("/proc/cgroups").unwrap_or_default()),
        };
        let missing: Vec<&str> = ["memory", "cpu", "pids"]
            .into_iter()
            .filter(|required| !available.iter().any(|controller| controller == required))
            .collect();
        let version = if v2.is_some() { "v2" } else { "v1" };
        match missing.is_empty() {
            true => CheckResult::ok(check, format!("cgroup {version} with memory, cpu and pids")),
            false => {
                let controllers = missing.join(", ");
                CheckResult::failed(
                    check,
                    diagnostic!(E_PREFLIGHT_CGROUPS, version, controllers),
                )
            }
        }
    }

    /// Reports cgroup v1. `args` is `k3s.args`; by default, the node makes k3s tolerate cgroup v1.
    fn cgroup_v1(&self, args: &[String]) -> Option<CheckResult> {
        if self.path("/sys/fs/cgroup/cgroup.controllers").exists() {
            return None;
        }
        let check = "machine.cgroup-v1";
        let has_arg = |value: &str| args.iter().any(|arg| arg.contains(value));
        let finding = if has_arg("fail-cgroupv1=true") {
            CheckResult::failed(check, diagnostic!(E_PREFLIGHT_CGROUP_V1))
        } else if has_arg("fail-cgroupv1=false") {
            CheckResult::ok(
                check,
                "the machine uses cgroup v1, and k3s is configured to allow it",
            )
        } else {
            CheckResult::failed(check, diagnostic!(W_PREFLIGHT_CGROUP_V1))
        };
        Some(finding)
    }

    fn inotify(&self) -> CheckResult {
        let check = "machine.inotify";
        let limit = self
            .read("/proc/sys/fs/inotify/max_user_instances")
            .and_then(|text| text.parse::<u64>().ok());
        match limit {
            Some(limit) if limit < MIN_INOTIFY_INSTANCES => {
                CheckResult::failed(check, diagnostic!(W_PREFLIGHT_INOTIFY, limit))
            }
            _ => CheckResult::ok(check, "enough inotify instances"),
        }
    }

    fn selinux(&self) -> Option<CheckResult> {
        let is_enforcing = self
            .read("/sys/fs/selinux/enforce")
            .is_some_and(|text| text == "1");
        is_enforcing
            .then(|| CheckResult::failed("machine.selinux", diagnostic!(W_PREFLIGHT_SELINUX)))
    }
}

/// Checks that `metrics.listen` can be bound. A running node holds the port itself.
fn metrics(listen: SocketAddr, is_running: bool) -> CheckResult {
    let check = "machine.metrics";
    let error = match TcpListener::bind(listen) {
        Ok(_) => return CheckResult::ok(check, format!("{listen} is free for metrics")),
        Err(error) if error.kind() == io::ErrorKind::AddrInUse && is_running => {
            return CheckResult::ok(
                check,
                format!("the node is running, and metrics are at {listen}"),
            );
        }
        Err(error) => error,
    };
    let diagnostic = match error.kind() {
        io::ErrorKind::AddrInUse => diagnostic!(W_PREFLIGHT_METRICS::in_use, address = listen),
        _ => diagnostic!(W_PREFLIGHT_METRICS::bind, address = listen, error),
    };
    CheckResult::failed(check, diagnostic)
}

/// Parses the enabled controllers from `/proc/cgroups` (cgroups(7)).
fn enabled_controllers(text: &str) -> Vec<String> {
    let rows = text.lines().filter(|line| !line.starts_with('#'));
    rows.filter_map(|line| {
        let mut words = line.split_whitespace();
        let name = words.next()?;
        (words.next_back()? == "1").then(|| name.to_owned())
    })
    .collect()
}

#[cfg(test)]
mod tests;

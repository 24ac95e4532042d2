//! Preflight passes on a healthy host, and reports each injected fault with its fix.

use std::fs;
use std::net::{TcpListener, UdpSocket};
use std::path::PathBuf;
use std::process::Command;
use std::thread;

use hepto_lab::{Home, LAN};
use hepto_tests::{
    Lab, Node, NodeSpec, Outcome, TIMEOUT, assert_contains, ensure, enter, find_by, isolated,
    isolated_for, minutes, replace_file, serve_dns, shell, within,
};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::Value;

use crate::{PROGRAM, new_lab};

/// The DNS root servers that preflight queries, and the router, which is the lab's resolver.
const SERVERS: [&str; 4] = [
    "193.0.14.129",
    "2001:7fd::1",
    "192.168.77.254",
    "2001:db8:77::fe",
];

/// A home, a node config, and a shell script that injects faults before preflight runs.
pub struct Fixture {
    pub lab: Lab,
    pub home: std::sync::Arc<Home>,
    pub spec: NodeSpec,
    scripts: Vec<String>,
}

impl Fixture {
    /// Creates a healthy home 1 with the node `mars`.
    pub fn new() -> Fixture {
        Fixture::at(1, "mars")
    }

    /// Creates a healthy home with the given number and node name.
    pub fn at(number: u8, name: &str) -> Fixture {
        let lab = new_lab();
        let home = lab.home(number);
        // Otherwise each run would wait for a router that responds slowly.
        let spec = lab.spec(number, name).with("mesh", "open_port = false");
        Fixture {
            lab,
            home,
            spec,
            scripts: Vec::new(),
        }
    }

    /// Creates a healthy home 2, and a running anchor in home 1.
    pub fn with_anchor() -> (Fixture, Node) {
        let fixture = Fixture::at(2, "venus");
        fixture.serve_dns();
        let home = fixture.lab.home(1);
        let mut mars = fixture.lab.node(&home, fixture.lab.spec(1, "mars"));
        mars.start();
        mars.wait_until_ready();
        (fixture, mars)
    }

    /// Enables k3s, which adds host requirements.
    pub fn with_k3s(mut self) -> Fixture {
        let program = self.lab.directory.join("k3s");
        replace_file(&program, b"#!/bin/true\n");
        self.spec = self.spec.with_k3s(&program);
        self
    }

    pub fn inject(&mut self, script: &str) {
        self.scripts.push(script.to_owned());
    }

    /// Bind-mounts a file with `contents` over `path` when preflight runs.
    pub fn override_file(&mut self, path: &str, contents: &str) {
        let script = self.bind_mount_command(path, contents);
        self.inject(&script);
    }

    /// Returns the command that bind-mounts a file with `contents` over `path`.
    fn bind_mount_command(&self, path: &str, contents: &str) -> String {
        let file = self.lab.directory.join(path.replace('/', "_"));
        fs::write(&file, contents).expect("a file");
        format!("mount --bind {} {path}", file.display())
    }

    /// Serves DNS on the root servers' addresses and on the router.
    pub fn serve_dns(&self) {
        let space = self.lab.internet.space();
        let links = format!(
            "dev=$(ip -o -4 addr show to {router} | cut -d' ' -f2); for a in {a}/32 {b}/128; do ip addr add $a dev $dev nodad; done",
            router = SERVERS[2],
            a = SERVERS[0],
            b = SERVERS[1]
        );
        shell(space, &links);
        serve_dns(space, &SERVERS);
    }

    /// Runs preflight in the home, and returns its exit code and report.
    pub fn preflight(&self) -> (i32, Value) {
        let node = self.lab.node(&self.home, self.spec.clone());
        let script = format!("{}\nexec \"$@\"", self.scripts.join("\n"));
        let config = node.config.to_str().expect("a UTF-8 path");
        let mut command = Command::new("unshare");
        command.args(["-m", "sh", "-ec", &script, "sh"]);
        command.args([PROGRAM, "preflight", "--json", "--config", config]);
        let outcome = Outcome::in_space(self.home.space(), &mut command);
        (outcome.code, outcome.json("preflight"))
    }

    /// Runs preflight and asserts exactly these diagnostics, given as a code and a substring of the
    /// fix. Retries, because preflight's own probes time out within seconds on a busy machine.
    pub fn assert_findings(&self, expected: &[(&str, &str)]) -> Value {
        let attempt = || self.check_findings(expected);
        within(TIMEOUT, "preflight has the expected findings", attempt).0
    }

    fn check_findings(&self, expected: &[(&str, &str)]) -> Result<Value, String> {
        let (code, report) = self.preflight();
        let findings = report["findings"].as_array().expect("an array");
        let mut unexpected: Vec<&Value> = findings
            .iter()
            .filter(|found| found["level"] != "ok")
            .collect();
        for (code, needle) in expected {
            let at = unexpected.iter().position(|found| found["code"] == *code);
            let found = unexpected.remove(at.ok_or(format!("no {code} in {report:#}"))?);
            let fix = found["fix"].as_str().unwrap_or_default();
            ensure(fix.contains(needle), format!("no {needle:?} in {found}"))?;
        }
        ensure(unexpected.is_empty(), format!("unexpected {unexpected:#?}"))?;
        let has_error = expected.iter().any(|(code, _)| code.starts_with('E'));
        assert_eq!(report["passed"], !has_error);
        assert_eq!(code == 0, !has_error);
        self.assert_no_leaks();
        Ok(report)
    }

    fn assert_no_leaks(&self) {
        let pins = fs::read_dir("/run/netns").map(Iterator::count).unwrap_or(0);
        assert_eq!(pins, 0, "a namespace was left behind");
        let storage = fs::read_dir(&self.spec.storage)
            .map(Iterator::count)
            .unwrap_or(0);
        assert_eq!(storage, 0, "something was left in the storage");
    }
}

/// Returns the findings of one check in a preflight report.
pub fn findings(report: &Value, check: &str) -> Vec<Value> {
    let mut all = report["findings"].as_array().expect("an array").clone();
    all.retain(|finding| finding["check"] == check);
    all
}

/// Returns the warnings that the test host causes by itself, such as cgroup v1 or a small tmpfs.
pub fn baseline_warnings(fixture: &Fixture) -> Vec<(&'static str, &'static str)> {
    let (_, report) = fixture.preflight();
    let found = report["findings"].as_array().cloned().unwrap_or_default();
    [
        "W-PREFLIGHT-CGROUP-V1",
        "W-PREFLIGHT-INOTIFY",
        "W-PREFLIGHT-SPACE",
        "W-PREFLIGHT-MEMORY",
        "W-PREFLIGHT-PAGES",
        "W-PREFLIGHT-SWAP",
    ]
    .into_iter()
    .filter(|code| found.iter().any(|found| found["code"] == *code))
    .map(|code| (code, ""))
    .collect()
}

#[test]
fn healthy_host_passes_and_is_left_unchanged() {
    isolated(|| {
        let fixture = Fixture::new();
        fixture.serve_dns();
        let baseline = baseline_warnings(&fixture);
        let report = fixture.assert_findings(&baseline);
        for check in [
            "uplink.make",
            "uplink.gateway",
            "uplink.dns",
            "uplink.internet-v4",
            "uplink.internet-v6",
            "storage.write",
        ] {
            assert!(!findings(&report, check).is_empty(), "{check} did not run");
        }
    });
}

#[test]
fn running_node_is_checked_in_its_namespace_and_not_disturbed() {
    isolated(|| {
        let fixture = Fixture::new();
        fixture.serve_dns();
        let mut node = fixture.lab.node(&fixture.home, fixture.spec.clone());
        node.start();
        node.wait_until_ready();
        let (code, report) = fixture.preflight();
        assert_eq!(code, 0, "{report:#}");
        let text = report.to_string();
        assert_contains(
            &text,
            &["checking its own network", "192.168.77.254 responds"],
        );
        assert!(node.status().is_ok_and(|status| status["ready"] == true));
    });
}

#[test]
fn host_faults_are_detected() {
    isolated(|| {
        let mut fixture = Fixture::new().with_k3s();
        fixture.serve_dns();
        let baseline = baseline_warnings(&fixture);
        let wesher = fixture.lab.directory.join("wesher").display().to_string();
        let is_v2 = PathBuf::from("/sys/fs/cgroup/cgroup.controllers").exists();
        let (controllers, without_memory) = match is_v2 {
            true => ("/sys/fs/cgroup/cgroup.controllers", "cpu pids\n"),
            false => (
                "/proc/cgroups",
                "#name h n enabled\ncpu 1 1 1\npids 1 1 1\nmemory 0 1 0\n",
            ),
        };
        let faults = [
            (
                "W-PREFLIGHT-INOTIFY",
                "fs.inotify.max_user_instances=1024",
                fixture.bind_mount_command("/proc/sys/fs/inotify/max_user_instances", "128\n"),
            ),
            (
                "W-PREFLIGHT-MEMORY",
                "k3s.enabled = false",
                fixture.bind_mount_command(
                    "/proc/meminfo",
                    "MemTotal:         262144 kB\nMemFree: 1 kB\n",
                ),
            ),
            (
                "E-PREFLIGHT-CGROUPS",
                "cgroup_enable=memory",
                fixture.bind_mount_command(controllers, without_memory),
            ),
            // The config file appears to be from the future, so the clock is behind.
            (
                "W-PREFLIGHT-CLOCK",
                "timedatectl set-ntp true",
                "touch -d '+1 hour' \"$5\"".to_owned(),
            ),
            (
                "E-PREFLIGHT-TUN",
                "modprobe tun",
                "mount -t tmpfs none /dev/net".to_owned(),
            ),
            // Last, because the process outlives this case.
            (
                "W-PREFLIGHT-NEIGHBOURS",
                "podman pod stop",
                format!(
                    "cp /bin/sleep {wesher}; {wesher} infinity >/dev/null 2>&1 &
                     until grep -qx wesher /proc/$!/comm; do sleep 0.02; done"
                ),
            ),
        ];
        for (code, needle, script) in faults {
            fixture.scripts.clear();
            fixture.inject(&script);
            fixture.assert_findings(&baseline_with(&baseline, code, needle));
        }
    });
}

/// Returns the baseline warnings plus one more diagnostic.
fn baseline_with<'a>(
    baseline: &[(&'a str, &'a str)],
    code: &'a str,
    needle: &'a str,
) -> Vec<(&'a str, &'a str)> {
    let others = baseline.iter().copied().filter(|(other, _)| *other != code);
    others.chain([(code, needle)]).collect()
}

#[test]
fn port_in_use_and_host_address_are_detected() {
    isolated(|| {
        let mut fixture = Fixture::new();
        fixture.serve_dns();
        let baseline = baseline_warnings(&fixture);
        let default_spec = fixture.spec.clone();
        fixture.spec = default_spec
            .clone()
            .with("metrics", "listen = \"127.0.0.1:9586\"");
        fixture.assert_findings(&baseline);
        let taken = enter(fixture.home.space(), || TcpListener::bind("127.0.0.1:9586"));
        fixture.assert_findings(&baseline_with(
            &baseline,
            "W-PREFLIGHT-METRICS",
            "metrics.listen",
        ));
        drop(taken);
        fixture.spec = default_spec;
        fixture.spec.uplink[1] = "2001:db8:77::1".parse().expect("an address");
        let report = fixture.assert_findings(&[("E-NET-ADDR-HOST", "")]);
        assert!(report.to_string().contains("2001:db8:77::1 "), "{report:#}");
    });
}

#[test]
fn storage_faults_are_detected() {
    isolated(|| {
        let mut fixture = Fixture::new().with_k3s();
        fixture.serve_dns();
        let storage = fixture.spec.storage.display().to_string();
        let baseline = baseline_warnings(&fixture);
        let small = baseline_with(&baseline, "W-PREFLIGHT-SPACE", "node.storage");
        // A healthy disk of a few gigabytes, limited only by this host's memory.
        let large = |options: &str| format!("mount -t tmpfs -o size=5g{options} none {storage}");
        let enough_space: Vec<_> = baseline
            .iter()
            .copied()
            .filter(|(code, _)| *code != "W-PREFLIGHT-SPACE")
            .collect();
        fixture.inject(&large(""));
        fixture.assert_findings(&enough_space);
        let faults = [
            (
                &small,
                None,
                format!("mount -t tmpfs -o size=1m none {storage}"),
            ),
            (
                &enough_space,
                Some(("E-PREFLIGHT-NOEXEC", "remount,exec")),
                large(",noexec"),
            ),
            // An overlayfs cannot be the upper layer of another.
            (
                &enough_space,
                Some(("E-PREFLIGHT-OVERLAY", "ext4")),
                format!(
                    "mount -t tmpfs -o size=5g none /mnt; mkdir /mnt/l /mnt/u /mnt/w; mount -t overlay overlay -o lowerdir=/mnt/l,upperdir=/mnt/u,workdir=/mnt/w {storage}"
                ),
            ),
        ];
        for (baseline, fault, script) in faults {
            fixture.scripts.clear();
            fixture.inject(&script);
            fixture.assert_findings(&baseline.iter().copied().chain(fault).collect::<Vec<_>>());
        }
        // On a full disk, the overlayfs check cannot run either.
        fixture.scripts.clear();
        fixture.inject(&format!("mount -t tmpfs -o size=64k none {storage}; cat /dev/zero > {storage}/full 2>/dev/null || true"));
        let (_, report) = fixture.preflight();
        let full = find_by(&report["findings"], "code", "E-PREFLIGHT-WRITE");
        let fix = full.unwrap_or_else(|| panic!("{report:#}"))["fix"].to_string();
        assert!(fix.contains("dmesg"), "{fix}");
    });
}

#[test]
fn unreachable_internet_and_gateway_are_detected() {
    isolated_for(minutes(3), || {
        let fixture = Fixture::new();
        let baseline = baseline_warnings(&fixture);
        let unresponsive = [
            ("E-PREFLIGHT-DNS", "network.dns"),
            ("W-PREFLIGHT-INTERNET", ""),
            ("W-PREFLIGHT-INTERNET", ""),
        ];
        fixture.assert_findings(&[&baseline[..], &unresponsive].concat());
        // Now the router does not have the configured gateway addresses.
        let flush = "for dev in $(ip -o link show up | cut -d: -f2 | cut -d@ -f1); do ip addr flush dev $dev; done";
        shell(fixture.lab.internet.space(), flush);
        let gateways = [
            ("E-PREFLIGHT-GATEWAY", "ip route"),
            ("E-PREFLIGHT-GATEWAY", "ip -6 route"),
        ];
        fixture.assert_findings(&[&baseline[..], &unresponsive, &gateways].concat());
    });
}

#[test]
fn unresponsive_resolver_and_sigint_are_reported() {
    isolated(|| {
        let mut fixture = Fixture::new();
        fixture.serve_dns();
        let baseline = baseline_warnings(&fixture);
        // "$5" is the config file.
        fixture
            .inject("sed -i 's/^dns = .*/dns = [\"192.168.77.254\", \"192.168.77.250\"]/' \"$5\"");
        fixture.assert_findings(&baseline_with(&baseline, "W-PREFLIGHT-DNS", "network.dns"));
        // Interrupt preflight while it waits for the unresponsive resolver.
        let pid_file = fixture.lab.directory.join("preflight.pid");
        fixture.inject(&format!("echo $$ >{pid_file:?}"));
        let router = fixture.lab.internet.space();
        shell(router, "ip address add 192.168.77.250/24 dev lab0");
        let (report, _) = within(TIMEOUT, "the signal arrives during the query", || {
            let resolver = enter(router, || UdpSocket::bind("192.168.77.250:53"));
            resolver.set_read_timeout(Some(TIMEOUT)).expect("a timeout");
            let (code, report) = thread::scope(|scope| {
                scope.spawn(|| {
                    resolver.recv(&mut [0; 512]).expect("a query");
                    let pid = fs::read_to_string(&pid_file).expect("the PID file");
                    let pid = Pid::from_raw(pid.trim().parse().expect("a PID"));
                    // It may have finished.
                    kill(pid, Signal::SIGINT).ok();
                });
                fixture.preflight()
            });
            ensure(code == 130, &report).map(|()| report)
        });
        assert_eq!(report["passed"], false, "{report:#}");
        assert!(report.to_string().contains("W-PREFLIGHT-INTERRUPTED"));
        fixture.assert_no_leaks();
    });
}

#[test]
fn duplicate_address_and_down_or_missing_interface_are_detected() {
    isolated(|| {
        let fixture = Fixture::new();
        fixture.serve_dns();
        let baseline = baseline_warnings(&fixture);
        let duplicate = baseline_with(&baseline, "E-NET-ADDR-DUP", "network.addresses");
        // A machine of the network has the node's address.
        let neighbor = fixture.lab.home(2);
        neighbor
            .space()
            .address(LAN, &["2001:db8:77::1:1/64".parse().expect("a network")])
            .expect("an address");
        fixture.assert_findings(&duplicate);
        // The kernel destroys a dropped namespace asynchronously, and it responds until then.
        neighbor
            .space()
            .set_up(LAN, false)
            .expect("set the link down");
        let neighbor = fixture.lab.home(3);
        neighbor
            .space()
            .address(LAN, &["192.168.77.101/24".parse().expect("a network")])
            .expect("an address");
        fixture.assert_findings(&duplicate);
        drop(neighbor);
        fixture
            .home
            .space()
            .set_up(LAN, false)
            .expect("set the link down");
        let (code, report) = fixture.preflight();
        assert_eq!(code, 1);
        assert_contains(&report, &["E-PREFLIGHT-LINK"]);
        fixture
            .home
            .space()
            .rename(LAN, "other0")
            .expect("rename the link");
        let (code, report) = fixture.preflight();
        assert_eq!(code, 1);
        assert_contains(&report, &["E-PREFLIGHT-INTERFACE"]);
        fixture.assert_no_leaks();
    });
}

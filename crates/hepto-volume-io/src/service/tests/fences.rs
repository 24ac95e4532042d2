//! Leases, the guard, and the freeze watchdog.

use std::process::{Child, Command};

use hepto_restic::{Cgroup, Freeze};
use hepto_volume::clock::boot_time;
use hepto_volume::fence::{self, Lock, Rule, Table};

use super::*;
use crate::worker::thaw_watchdog::{PodFreeze, Watchdog};
use crate::worker::{Priority, Role};

#[test]
fn guard_fences_without_the_service_and_a_backup_node_lifts_the_fence() {
    let mut cluster = Cluster::new();
    let data = cluster.data("sleepy");
    let run = cluster.path("sleepy", "run");
    let sleepy = cluster.start("sleepy");
    let delay = |seconds| Some(Duration::from_secs(seconds));
    cluster.assign(&["sleepy"], |new| new.failover_delay = delay(3600));
    cluster.wait_for_state("sleepy", LocalState::Open);
    wait_until("the guard starts", || fence::is_running(&run));

    // A restart keeps the lease.
    stop(sleepy);
    let sleepy = cluster.start("sleepy");
    assert!(data.is_dir());
    cluster.assign(&["sleepy"], |new| new.failover_delay = delay(5));
    stop(sleepy);
    wait_until("the guard hides the volume", || data.is_file());

    // A restart keeps the fence.
    let sleepy = cluster.start("sleepy");
    cluster.wait_for_state("sleepy", LocalState::Fenced);
    assert!(data.is_file());
    let happy = cluster.start("happy");
    // A longer lease cannot expire on a busy machine before the test sees it. Only a grant starts it.
    cluster.assign(&["sleepy"], |new| new.failover_delay = delay(120));
    assert!(data.is_file());
    cluster.assign(&["happy"], |_| ());
    wait_until("the lease is renewed", || data.is_dir());
    cluster.assign(&["sleepy"], |new| new.failover_delay = None);
    wait_until("the guard exits", || !fence::is_running(&run));
    assert_eq!(read(&data), "first");
    [sleepy, happy].into_iter().for_each(stop);
}

/// A process in a pod's cgroup that has a volume mounted.
struct Pod {
    directory: TempDir,
    sandbox: Sandbox,
    cgroup: Cgroup,
    process: Child,
}

impl Pod {
    /// Runs a test in each hierarchy that can freeze.
    fn in_each_hierarchy(test: impl Fn(&mut Pod)) {
        let roots = [
            "/sys/fs/cgroup/freezer",
            "/sys/fs/cgroup/unified",
            "/sys/fs/cgroup",
        ];
        let roots = roots.map(Path::new).into_iter();
        let roots: Vec<_> = roots
            .filter(|root| root.join("cgroup.procs").exists())
            .collect();
        assert!(!roots.is_empty(), "no cgroup hierarchy is mounted");
        roots
            .into_iter()
            .for_each(|root| test(&mut Pod::start(root)));
    }

    fn start(hierarchy: &Path) -> Pod {
        let directory = tempfile::tempdir().unwrap();
        let root = hierarchy.join(format!("volume-test-{:x}", hepto_volume::system::random()));
        let cgroup = root.join("kubepods/pod1");
        fs::create_dir_all(cgroup.join("container")).unwrap();
        let script = "echo $$ > \"$0/container/cgroup.procs\" && mkdir data mount \
            && mount --bind data mount && touch ready && exec sleep 3600";
        let mut command = Command::new("unshare");
        command.args(["--mount", "sh", "-c", script]).arg(&cgroup);
        let mut sandbox = Sandbox {
            init: format!("/proc/{}", std::process::id()).into(),
            cgroups: Default::default(),
        };
        sandbox.cgroups.freezer = Some(root);
        let pod = Pod {
            process: command.current_dir(directory.path()).spawn().unwrap(),
            cgroup: Cgroup::open(cgroup).unwrap(),
            directory,
            sandbox,
        };
        wait_until("the pod starts", || pod.run().join("ready").exists());
        pod
    }

    fn run(&self) -> &Path {
        self.directory.path()
    }

    fn data(&self) -> PathBuf {
        self.run().canonicalize().unwrap().join("data")
    }

    fn enforce(&self, rule: Rule) -> Lock {
        let lock = Lock::acquire(self.run()).unwrap();
        lock.write(&Table::from([(self.data(), rule)])).unwrap();
        fence::enforce(&lock, &self.sandbox).unwrap();
        lock
    }

    fn wait_until_frozen(&self, is_frozen: bool) {
        let check = || self.cgroup.is_frozen().unwrap() == is_frozen;
        wait_until("the pod's state", check);
    }
}

impl Drop for Pod {
    fn drop(&mut self) {
        let _ = self.cgroup.kill(TIMEOUT);
        let _ = self.process.wait();
        for cgroup in self.cgroup.path().join("container").ancestors().take(4) {
            let _ = fs::remove_dir(cgroup);
        }
    }
}

#[test]
fn as_root_thaw_of_a_backup_does_not_lift_a_fence() {
    Pod::in_each_hierarchy(|pod| {
        let mut freeze = PodFreeze {
            launcher: launcher(),
            run_directory: pod.run().into(),
            sandbox: pod.sandbox.clone(),
            directories: vec![pod.data()],
            priority: Priority::Normal,
            frozen: None,
            client: Default::default(),
            lookup: Default::default(),
        };
        freeze.freeze(TIMEOUT).unwrap();
        assert!(pod.cgroup.is_frozen().unwrap());
        assert!(freeze.thaw().unwrap());
        pod.wait_until_frozen(false);

        freeze.freeze(TIMEOUT).unwrap();
        pod.enforce(Rule::Until(Duration::ZERO));
        freeze.thaw().unwrap();
        pod.wait_until_frozen(true);
        pod.enforce(Rule::Open);
        pod.wait_until_frozen(false);
        assert_eq!(pod.process.try_wait().unwrap(), None);

        pod.enforce(Rule::Evict);
        wait_for("the pod is killed", || pod.process.try_wait().unwrap());
    });
}

#[test]
fn as_root_watchdog_thaws_when_the_worker_dies_or_hangs() {
    Pod::in_each_hierarchy(|pod| {
        for hangs in [false, true] {
            pod.cgroup.freeze().unwrap();
            pod.wait_until_frozen(true);
            let request = Role::Watchdog(Watchdog {
                run_directory: pod.run().into(),
                pods: vec![pod.cgroup.clone()],
                timeout: if hangs {
                    Duration::from_millis(10)
                } else {
                    TIMEOUT * 2
                },
            });
            let (mut watchdog, mut channel) = launcher().spawn(&request).unwrap();
            channel.receive::<Duration>(Some(TIMEOUT)).unwrap();
            let channel = hangs.then_some(channel);
            pod.wait_until_frozen(false);
            drop(channel);
            watchdog.wait().unwrap();
        }
    });
}

#[test]
fn as_root_guard_freezes_while_the_service_hangs_with_the_lock() {
    Pod::in_each_hierarchy(|pod| {
        let lock = pod.enforce(Rule::Open);
        let write = |rule| lock.write(&Table::from([(pod.data(), rule)])).unwrap();
        write(Rule::Until(boot_time()));
        let request = Role::Guard(pod.run().into(), pod.sandbox.clone());
        let (mut guard, _channel) = launcher().spawn(&request).unwrap();
        pod.wait_until_frozen(true);
        write(Rule::Open);
        drop(lock);
        pod.wait_until_frozen(false);
        wait_for("the guard exits", || guard.try_wait().unwrap());
    });
}

#[test]
fn as_root_process_that_uses_a_volume_is_named() {
    Pod::in_each_hierarchy(|pod| {
        let users = fence::pods::users(&pod.sandbox, &[pod.data()]).unwrap();
        let start = format!("process {} (sleep) of the pod", pod.process.id());
        wait_until("the description", || {
            let text = fence::pods::describe_process(users.pods.first().unwrap()).unwrap();
            text.starts_with(&start) && text.ends_with("with UID 1")
        });
    });
}

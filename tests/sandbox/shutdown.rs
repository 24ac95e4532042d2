//! Stopping a node: SIGTERM, SIGKILL and cleanup.

use std::fs;
use std::process::Command;

use anyhow::{Result, ensure};
use hepto_diagnostic::Code;
use hepto_sandbox::{Event, Sandbox, Status};
use hepto_tests::scale_timeout;
use nix::sys::signal::{Signal, kill};

use crate::host::{self, GRACE, Node, expect_exit, next_event, on_host, run, script, spawn, stop};

/// Starts a program that logs SIGTERM and exits. Returns its PID once it handles the signal.
async fn spawn_with_trap(node: &Node, sandbox: &mut Sandbox) -> Result<i32> {
    let trap = "trap 'echo terminated; exit' TERM; echo ready; while :; do sleep 0.05; done";
    let pid = spawn(sandbox, script("k3s", trap)).await?;
    host::wait_until("the program runs", || node.log("k3s") == "ready\n").await?;
    Ok(pid)
}

#[test]
fn programs_and_pods_get_sigterm_before_sigkill() {
    on_host(async {
        let (node, mut sandbox) = Node::running().await?;
        spawn_with_trap(&node, &mut sandbox).await?;
        // A pod process is an orphan in a cgroup below kubepods. On some hosts its shim is there
        // too.
        fs::copy("/bin/sleep", "/srv/data/containerd-shim")?;
        node.shell(
            "mkdir -p $PODS/pod1\n\
             pod() { sh -c 'echo $$ > $PODS/pod1/cgroup.procs; exec \"$@\"' pod \"$@\" > /dev/null 2>&1 & }\n\
             pod sh -c 'trap \"echo terminated > /var/log/pod; exit\" TERM; touch /var/log/pod; while :; do sleep 0.05; done'\n\
             pod /srv/data/containerd-shim 1234567\n",
        )?;
        host::wait_until("the pod runs", || {
            node.settings.directory.join("log/pod").exists()
        })
        .await?;
        host::wait_until("the pod's shell has its trap", || {
            node.shell("wc -l < $PODS/pod1/cgroup.procs")
                .is_ok_and(|count| count == "3")
        })
        .await?;
        // The shim never exits, so waiting for it would outlast the test.
        stop(sandbox, 100 * scale_timeout(hepto_tests::TIMEOUT)).await?;
        ensure!(
            node.log("k3s") == "ready\nterminated\n",
            "k3s: {:?}",
            node.log("k3s")
        );
        ensure!(fs::read_to_string(node.settings.directory.join("log/pod"))? == "terminated\n");
        node.ensure_cleaned_up()
    });
}

#[test]
fn children_that_ignore_sigterm_are_killed_after_grace_period() {
    on_host(async {
        let (node, mut sandbox) = Node::running().await?;
        let children = "trap '' TERM; for i in 1 2 3; do setsid sh -c 'while :; do sleep 0.1; done' & done; \
                        echo ready; while :; do sleep 0.1; done";
        spawn(&mut sandbox, script("k3s", children)).await?;
        host::wait_until("the children run", || node.log("k3s") == "ready\n").await?;
        node.shell(
            "mkdir -p $PODS/pod1; \
             (echo 0 > $PODS/pod1/cgroup.procs; trap '' TERM; while :; do sleep 0.1; done) \
             > /dev/null 2>&1 &",
        )?;
        // None of them exits by itself.
        node.stop(sandbox).await
    });
}

#[test]
fn init_accepts_sigterm_only_from_outside() {
    on_host(async {
        let (node, mut sandbox) = Node::running().await?;
        let pid = spawn_with_trap(&node, &mut sandbox).await?;
        node.shell("kill -TERM 1")?;
        node.shell("true")?;
        kill(node.init()?, Signal::SIGTERM)?;
        expect_exit(&mut sandbox, pid, Status::Code(0)).await?;
        ensure!(next_event(&mut sandbox).await? == Event::InitGone);
        ensure!(
            node.log("k3s") == "ready\nterminated\n",
            "{}",
            node.log("k3s")
        );
        node.stop(sandbox).await
    });
}

#[test]
fn nodes_start_and_stop_concurrently() {
    on_host(async {
        async fn start_and_stop(node: &Node) -> Result<()> {
            for _ in 0..5 {
                let sandbox = node.start().await?;
                node.shell("touch /opt/cni/x /etc/rancher/x /run/x")?;
                stop(sandbox, GRACE).await?;
            }
            Ok(())
        }
        let one = Node::new("grumpy")?;
        let two = Node::new("sleepy")?;
        let three = Node::new("dopey")?;
        tokio::try_join!(
            start_and_stop(&one),
            start_and_stop(&two),
            start_and_stop(&three)
        )?;
        [one, two, three]
            .iter()
            .try_for_each(Node::ensure_cleaned_up)
    });
}

#[test]
fn failed_start_is_rolled_back() {
    on_host(async {
        let mut node = Node::new("grumpy")?;
        let good = node.settings.clone();
        node.settings.netns = "/run/netns/nowhere".into();
        expect_start_error(&node, Code::E_SANDBOX_NAMESPACE).await?;
        node.settings = good.clone();
        node.settings.hidden.push("/var/lib".into());
        expect_start_error(&node, Code::E_SANDBOX_HIDDEN).await?;
        node.settings = good.clone();
        node.settings.data = vec!["/srv/unmounted".into()];
        expect_start_error(&node, Code::E_DATA_ABSENT).await?;
        node.settings = good.clone();
        // Only init detects this, after everything except the mounts has been created.
        node.settings.visible = vec!["/srv/missing".into()];
        expect_start_error(&node, Code::E_SANDBOX_FILE).await?;
        node.settings = good.clone();
        node.settings.executable = "/bin/false".into();
        expect_start_error(&node, Code::E_SANDBOX_START).await?;
        node.settings = good;
        stop(node.start().await?, GRACE).await
    });
}

async fn expect_start_error(node: &Node, code: Code) -> Result<()> {
    match Sandbox::start_or_adopt(&node.settings).await {
        Ok(_) => anyhow::bail!("it started instead of failing with {code}"),
        Err(error) => ensure!(error.code() == code, "{code} was expected: {error}"),
    }
    node.ensure_cleaned_up()
}

/// Checks only the layout: on a v1 host, no controller is available to v2.
#[test]
fn cgroup_v2_keeps_processes_in_leaf_cgroups() {
    on_host(async {
        run("umount", &["-R", "/sys/fs/cgroup"])?;
        run("mount", &["-t", "cgroup2", "cgroup2", "/sys/fs/cgroup"])?;
        let (node, mut sandbox) = Node::running().await?;
        let pid = spawn(&mut sandbox, script("k3s", "exec sleep 1234567")).await?;
        let cgroup_of = |pid: &str| node.shell(&format!("grep ^0: /proc/{pid}/cgroup"));
        ensure!(cgroup_of("1")? == "0::/init");
        ensure!(cgroup_of(&pid.to_string())? == "0::/k3s");
        ensure!(cgroup_of("self")? == "0::/exec");
        // A kubelet creates its cgroups next to these, and the root contains no process.
        ensure!(node.shell("cat /sys/fs/cgroup/cgroup.procs")?.is_empty());
        node.shell("mkdir -p /sys/fs/cgroup/kubepods/pod1")?;
        let mut pod = Command::new(host::HEPTO);
        pod.args([
            "exec",
            "--",
            "sh",
            "-c",
            "echo 0 > /sys/fs/cgroup/kubepods/pod1/cgroup.procs; trap '' TERM; sleep 1234567; :",
        ]);
        let mut pod = pod.spawn()?;
        host::wait_until("the pod runs", || {
            node.shell("cat /sys/fs/cgroup/kubepods/pod1/cgroup.procs")
                .is_ok_and(|pids| !pids.is_empty())
        })
        .await?;
        stop(sandbox, GRACE).await?;
        pod.wait()?;
        node.ensure_cleaned_up()
    });
}

//! Resource limits apply to the whole node and to nothing else.

use anyhow::{Result, ensure};
use hepto_sandbox::limits::usage;
use hepto_sandbox::{Limits, Status};

use crate::host::{Node, expect_exit, on_host, script, spawn, unified, wait_until};

const MIB: u64 = 1 << 20;

/// Reads the memory limit from the node's cgroup.
fn memory_limit(node: &Node) -> Result<u64> {
    let file = if unified() {
        "/sys/fs/cgroup/memory.max"
    } else {
        "/sys/fs/cgroup/memory/memory.limit_in_bytes"
    };
    let text = node.shell(&format!("cat {file}"))?;
    // cgroup v1 represents "unlimited" as the maximum number of pages.
    Ok(text.parse().unwrap_or(u64::MAX))
}

#[test]
fn memory_limit_kills_only_the_hog() {
    on_host(async {
        let mut node = Node::new("grumpy")?;
        node.settings.limits.memory = Some(96 * MIB);
        let mut sandbox = node.start().await?;
        ensure!(memory_limit(&node)? == 96 * MIB, "{}", memory_limit(&node)?);
        let init = node.init()?;
        spawn(&mut sandbox, script("bystander", "exec sleep 1234567")).await?;
        // tail buffers everything while it searches for the last line.
        let pid = spawn(&mut sandbox, script("k3s", "exec tail /dev/zero")).await?;
        expect_exit(&mut sandbox, pid, Status::Signal(9)).await?;
        let used = usage(&node.settings.run_directory);
        ensure!(used.memory_kills >= Some(1), "{used:?}");
        ensure!(
            used.memory.is_some_and(|bytes| bytes <= 96 * MIB),
            "{used:?}"
        );
        ensure!(node.init()? == init, "init was restarted");
        ensure!(
            node.shell("cat /proc/[0-9]*/cmdline")?.contains("1234567"),
            "the bystander was killed too"
        );
        node.stop(sandbox).await
    });
}

#[test]
fn cpu_limit_throttles_busy_node() {
    on_host(async {
        let mut node = Node::new("grumpy")?;
        node.settings.limits.cpu = Some(250);
        let mut sandbox = node.start().await?;
        spawn(&mut sandbox, script("k3s", "while :; do :; done")).await?;
        let run_directory = &node.settings.run_directory;
        wait_until("the node is throttled", || {
            usage(run_directory).cpu_throttled >= Some(2)
        })
        .await?;
        ensure!(
            usage(run_directory)
                .cpu_time
                .is_some_and(|time| !time.is_zero())
        );
        node.stop(sandbox).await
    });
}

#[test]
fn pid_limit_stops_runaway_forks() {
    on_host(async {
        let mut node = Node::new("grumpy")?;
        node.settings.limits.pids = Some(40);
        let mut sandbox = node.start().await?;
        let bomb = "i=0; while [ $i -lt 200 ]; do sleep 1234567 & i=$((i+1)); done; wait";
        spawn(&mut sandbox, script("k3s", bomb)).await?;
        let run_directory = &node.settings.run_directory;
        wait_until("a fork is refused", || {
            usage(run_directory).pids_refused >= Some(1)
        })
        .await?;
        let used = usage(run_directory);
        ensure!(used.pids.is_some_and(|pids| pids <= 40), "{used:?}");
        node.stop(sandbox).await
    });
}

#[test]
fn adopted_node_gets_current_limits() {
    on_host(async {
        let mut node = Node::new("grumpy")?;
        node.settings.limits.memory = Some(512 * MIB);
        let mut sandbox = node.start().await?;
        ensure!(memory_limit(&node)? == 512 * MIB);
        // Holds 200 MB until it is stopped.
        let holder = "head -c 200000000 /dev/zero | tail -n 1 | sleep 1234567 & wait";
        spawn(&mut sandbox, script("k3s", holder)).await?;
        let run_directory = node.settings.run_directory.clone();
        wait_until("200 MB are in use", || {
            usage(&run_directory).memory >= Some(200_000_000)
        })
        .await?;
        drop(sandbox);

        if !unified() {
            // cgroup v1 rejects a limit below the current usage instead of killing, and that is
            // reported.
            node.settings.limits.memory = Some(96 * MIB);
            let sandbox = node.start().await?;
            let error = sandbox.limit_error().map(ToString::to_string);
            ensure!(
                error
                    .as_deref()
                    .is_some_and(|message| message.contains("uses more than")),
                "{error:?}"
            );
            drop(sandbox);
        }
        node.settings.limits.memory = Some(768 * MIB);
        let sandbox = node.start().await?;
        ensure!(sandbox.adopted() && sandbox.limit_error().is_none());
        ensure!(
            memory_limit(&node)? == 768 * MIB,
            "{}",
            memory_limit(&node)?
        );
        drop(sandbox);

        node.settings.limits = Limits::default();
        let sandbox = node.start().await?;
        ensure!(sandbox.adopted() && memory_limit(&node)? > 1 << 60);
        ensure!(node.shell("cat /proc/[0-9]*/cmdline")?.contains("1234567"));
        node.stop(sandbox).await
    });
}

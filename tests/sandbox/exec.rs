//! Commands that enter a node.

use std::fs;
use std::process::Command;

use anyhow::{Context, Result, ensure};

use crate::host::{self, GRACE, Node, next_event, on_host, run, script, spawn, stop};

#[test]
fn exec_handles_exit_code_terminal_and_environment() {
    on_host(async {
        let node = Node::new("grumpy")?;
        let code = |script: &str| -> Result<Option<i32>> {
            Ok(node.exec(&["--", "sh", "-c", script])?.status.code())
        };
        let output = node.exec(&["--", "true"])?;
        ensure!(String::from_utf8(output.stderr)?.contains("E-TARGET-NONE"));
        let sandbox = node.start().await?;
        ensure!(code("exit 7")? == Some(7));
        ensure!(code("kill -9 $$")? == Some(128 + 9));
        ensure!(
            String::from_utf8(node.exec(&["--", "/nowhere"])?.stderr)?.contains("E-EXEC-COMMAND")
        );
        // The environment is empty: only TERM is passed on from the caller.
        let mut env = Command::new(host::HEPTO);
        env.args(["exec", "--node", "grumpy", "--", "env"])
            .env_clear()
            .env("TERM", "vt52")
            .env("INVOCATION_ID", "0123");
        let text = String::from_utf8(env.output()?.stdout)?;
        let mut names: Vec<_> = text
            .lines()
            .filter_map(|line| Some(line.split_once('=')?.0))
            .collect();
        names.sort_unstable();
        ensure!(names == ["HOME", "PATH", "TERM"], "{text}");
        // A terminal is passed through.
        let command = format!(
            "{} exec --node grumpy -- sh -c 'test -t 0 && echo a terminal'",
            host::HEPTO
        );
        ensure!(run("script", &["-qec", &command, "/dev/null"])?.contains("a terminal"));
        stop(sandbox, GRACE).await
    });
}

#[test]
fn exec_net_needs_no_sandbox() {
    on_host(async {
        let node = Node::new("grumpy")?;
        let settings = &node.settings;
        fs::create_dir(&settings.run_directory)?;
        hepto_sandbox::write_network(
            &settings.run_directory,
            &settings.hosts,
            &settings.resolv_conf,
        )?;
        let output = node.exec(&["--", "true"])?;
        ensure!(
            String::from_utf8(output.stderr)?.contains("exec --net"),
            "the error does not suggest exec --net"
        );
        let before = fs::read_to_string("/proc/self/mountinfo")?;
        let script = "readlink /proc/self/ns/net; grep grumpy /etc/hosts; cat /etc/resolv.conf; ls /sys/class/net; \
                      ls /sys/fs/cgroup | head -1; echo $$; echo $OF_THE_CALLER; exit 5";
        let output = node.exec(&["--net", "--", "sh", "-c", script])?;
        let text = String::from_utf8(output.stdout)?;
        let lines: Vec<_> = text.lines().collect();
        ensure!(
            output.status.code() == Some(5),
            "{text}{}",
            String::from_utf8_lossy(&output.stderr)
        );
        ensure!(lines[0] != fs::read_link("/proc/self/ns/net")?.to_string_lossy());
        ensure!(
            lines[1..4] == ["10.44.7.9 grumpy", "nameserver 192.0.2.53", "lo"],
            "{text}"
        );
        ensure!(!lines[4].is_empty(), "no cgroups are visible: {text}");
        ensure!(
            fs::read_to_string("/proc/self/mountinfo")? == before,
            "the host's mounts have changed"
        );
        Ok(())
    });
}

/// A fake k3s. As kubectl, it runs its arguments as a command, with kubectl's view.
const K3S: &str = "#!/bin/sh\n[ \"$1\" = kubectl ] || exec sleep 1234567\nshift\nexec \"$@\"\n";

#[test]
fn kubectl_uses_nodes_k3s_and_callers_files() {
    on_host(async {
        let node = Node::new("grumpy")?;
        let k3s = "/srv/data/k3s";
        fs::write(k3s, K3S)?;
        run("chmod", &["755", k3s])?;
        let program = |role: &str| {
            let mut program = script("k3s", "");
            program.argv = vec![k3s.into(), role.into()];
            program
        };
        let kubectl = |script: &str| {
            let mut command = Command::new(host::HEPTO);
            command.args(["kubectl", "--node", "grumpy", "sh", "-c", script]);
            command
        };
        let kubectl_stderr =
            || -> Result<String> { Ok(String::from_utf8(kubectl("").output()?.stderr)?) };

        let mut sandbox = node.start().await?;
        let stderr = kubectl_stderr()?;
        ensure!(stderr.contains("E-KUBECTL-NO-K3S"), "{stderr}");
        spawn(&mut sandbox, program("server")).await?;
        let stderr = kubectl_stderr()?;
        ensure!(stderr.contains("E-KUBECTL-NO-K3S"), "{stderr}");
        node.shell(
            "mkdir -p /etc/rancher/k3s /var/lib/rancher/k3s/data; \
             echo the kubeconfig >/etc/rancher/k3s/k3s.yaml; echo unpacked >/var/lib/rancher/k3s/data/mark",
        )?;

        // User files in three locations that the node itself cannot see.
        let dir = tempfile::tempdir()?;
        fs::write(dir.path().join("pool.yaml"), "in /tmp\n")?;
        fs::write("/run/pool.yaml", "in /run\n")?;
        fs::write("/srv/pool.yaml", "in the storage\n")?;
        let before = fs::read_to_string("/proc/self/mountinfo")?;
        let script = "cat pool.yaml /run/pool.yaml /srv/pool.yaml $KUBECONFIG /var/lib/rancher/k3s/data/mark; \
                      echo $EDITOR; echo [$K3S_DATA_DIR]; grep grumpy /etc/hosts; readlink /proc/self/ns/net; \
                      echo back >copied; exit 5";
        let output = kubectl(script)
            .current_dir(dir.path())
            .env("EDITOR", "ed")
            .env("K3S_DATA_DIR", "/var/lib/other")
            .output()?;
        let text = String::from_utf8(output.stdout)?;
        let lines: Vec<_> = text.lines().collect();
        let errors = String::from_utf8_lossy(&output.stderr).into_owned();
        ensure!(output.status.code() == Some(5), "{text}{errors}");
        ensure!(
            lines[..8]
                == [
                    "in /tmp",
                    "in /run",
                    "in the storage",
                    "the kubeconfig",
                    "unpacked",
                    "ed",
                    "[]",
                    "10.44.7.9 grumpy"
                ],
            "{text}"
        );
        ensure!(lines[8] != fs::read_link("/proc/self/ns/net")?.to_string_lossy());
        ensure!(fs::read_to_string(dir.path().join("copied"))? == "back\n");
        ensure!(
            fs::read_to_string("/proc/self/mountinfo")? == before,
            "the host's mounts have changed"
        );
        let unseen = node.exec(&["--", "cat", "/run/pool.yaml"])?;
        ensure!(!unseen.status.success(), "the node sees the host's files");
        // An editor needs the terminal.
        let command = format!(
            "{} kubectl --node grumpy sh -c 'test -t 0 && echo a terminal'",
            host::HEPTO
        );
        ensure!(run("script", &["-qec", &command, "/dev/null"])?.contains("a terminal"));

        sandbox.signal("k3s", 9).await?;
        next_event(&mut sandbox).await.context("the server exits")?;
        fs::write("/srv/data/node.toml", "[cluster]\nmaster = \"sleepy\"\n")?;
        let record = serde_json::json!({
            "cluster": node.settings.cluster, "node": "grumpy", "pid": 1, "config": "/srv/data/node.toml",
            "directory": node.settings.directory, "namespace": "", "interface": "",
        });
        fs::write(
            node.settings.run_directory.join("node.json"),
            record.to_string(),
        )?;
        spawn(&mut sandbox, program("agent")).await?;
        let stderr = kubectl_stderr()?;
        ensure!(
            stderr.contains("E-KUBECTL-AGENT") && stderr.contains(".sleepy"),
            "{stderr}"
        );
        stop(sandbox, GRACE).await
    });
}

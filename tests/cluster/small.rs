//! A master with a low memory limit, on a host where OOM scores cannot be lowered.

use std::fs;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use hepto_tests::{Node, ensure, stored_path};
use serde_json::{Value, json};

use crate::TIMEOUT;
use crate::check::{retry, seconds_since, verdict, wait_for};
use crate::cluster::{Cluster, next_k3s, this_k3s};
use crate::lifecycle::assert_undisturbed;
use crate::node::{
    config_line, data_dir, k3s_log, k3s_log_tail, k3s_pid, reload, set_config, sigkill, stop,
    wait_for_diagnostic, wait_for_state,
};
use crate::objects::get;
use crate::pods::{self, DATA};
use crate::process::run;
use crate::report::Report;

/// Memory limit of the whole node.
const MEMORY: &str = "memory = \"2G\"";
/// Name of the pod that allocates memory until it is killed.
const MEMORY_HOG: &str = "greedy";
/// Time for k3s to clean up after that pod is killed.
const CLEANUP_PERIOD: Duration = Duration::from_secs(5);

/// Runs all checks.
pub fn check(report: &mut Report) {
    let mut cluster = Cluster::with_layout(&[(1, "mars")], |_, spec| spec.with("limits", MEMORY));
    cluster.nodes[0].drop_capability("sys_resource");
    cluster.start(report);
    pods::start(&cluster, report);
    report.check("its k3s and its pod lack CAP_SYS_RESOURCE, and run", || {
        check_capability_dropped(&cluster)
    });
    report.check(
        "kubectl resolves a relative path in the caller's working directory",
        || check_relative_path(cluster.master()),
    );
    report.check(
        "a pod without a limit uses all memory: it is killed, and the API keeps responding",
        || check_memory_hog(&cluster),
    );
    report.check(
        "status reports the memory shortage and names the pod",
        || {
            let diagnostic = wait_for_diagnostic(cluster.master(), "W-LIMITS-SHORT")?;
            let names_pod = diagnostic.contains(&format!("default/{MEMORY_HOG}"));
            verdict(names_pod, diagnostic)
        },
    );
    report.check(
        "`config check` knows every argument that this k3s has",
        || check_known_flags(cluster.master()),
    );
    report.check(
        "k3s's token file differs from the datastore's copy: the master still starts",
        || check_changed_tokens(&mut cluster),
    );
    report.check(
        "after `k3s token rotate`, status names the key file, and updating it fixes the master",
        || check_token_rotation(cluster.master()),
    );
    report.check(
        "a setting that makes k3s exit is reported with k3s's last error",
        || check_fatal_error_reported(&cluster),
    );
    cluster.stop(report);
}

/// Checks that `CAP_SYS_RESOURCE` is not in k3s's bounding set, and that the pod responds.
fn check_capability_dropped(cluster: &Cluster) -> Result<String, String> {
    let master = cluster.master();
    let status = fs::read_to_string(format!("/proc/{}/status", k3s_pid(master)?));
    let status = status.map_err(|error| error.to_string())?;
    let caps = status.lines().find_map(|line| line.strip_prefix("CapBnd:"));
    let caps = caps.and_then(|caps| u64::from_str_radix(caps.trim(), 16).ok());
    match caps.map(|caps| caps >> 24 & 1) {
        Some(0) => assert_undisturbed(cluster, &pods::list(master)?)
            .map(|()| "the pod responds".to_owned()),
        other => Err(format!("{other:?} in {status}")),
    }
}

/// Checks a config with every flag from `k3s server --help`. Some are refused with a reason, and
/// none is reported as a typo.
fn check_known_flags(master: &Node) -> Result<String, String> {
    let help = Command::new(next_k3s()).args(["server", "--help"]).output();
    let help = help.map_err(|error| error.to_string())?;
    let help = String::from_utf8_lossy(&help.stdout).into_owned();
    let names = help
        .lines()
        .filter_map(|line| line.trim_start().strip_prefix("--"));
    let arguments: Vec<String> = names
        .filter_map(|line| line.split([' ', ',']).next())
        .filter(|name| *name != "help")
        .map(|name| format!("--{name}=1"))
        .collect();
    let other = master.config.with_file_name("flags.toml");
    let text = fs::read_to_string(&master.config).map_err(|error| error.to_string())?;
    let text = text.replace("[k3s]\n", &format!("[k3s]\nargs = {arguments:?}\n"));
    fs::write(&other, text).map_err(|error| error.to_string())?;
    let output = master.command(&["config", "check"]).arg(&other).output();
    let stderr = output.map_err(|error| error.to_string())?.stderr;
    let stderr = String::from_utf8_lossy(&stderr);
    let unknown = stderr.lines().filter(|line| line.contains("W-K3S-ARG"));
    let unknown: Vec<&str> = unknown.collect();
    let refused = stderr.matches("E-K3S-ARG-REFUSED").count();
    if unknown.is_empty() && refused > 0 && refused < arguments.len() {
        Ok(format!(
            "{}, of which {refused} are refused",
            arguments.len()
        ))
    } else {
        Err(format!(
            "{refused} of {} refused; {unknown:?}",
            arguments.len()
        ))
    }
}

fn check_relative_path(master: &Node) -> Result<String, String> {
    let dir = master.config.with_file_name("here");
    let object = json!({ "apiVersion": "v1", "kind": "ConfigMap", "metadata": { "name": "pool" } });
    fs::create_dir_all(&dir)
        .and_then(|()| fs::write(dir.join("pool.yaml"), object.to_string()))
        .map_err(|error| error.to_string())?;
    let mut command = master.command(&["kubectl", "--config"]);
    command
        .arg(&master.config)
        .args(["apply", "-f", "pool.yaml"]);
    run(master.home(), command.current_dir(dir))
}

fn check_memory_hog(cluster: &Cluster) -> Result<String, String> {
    let master = cluster.master();
    let pod_states = pods::list(master)?;
    let before = k3s_pid(master)?;
    let pod = pods::one_shot(master, MEMORY_HOG, &["take"]);
    let stop = AtomicBool::new(false);
    let (oom_exit, max_latency) = thread::scope(|scope| {
        let prober = scope.spawn(|| max_latency(master, &stop));
        let oom_exit =
            pods::apply(master, &[pod]).and_then(|_| retry(TIMEOUT, || oom_exit(master)));
        // Keep probing while k3s cleans up after the kill.
        thread::sleep(CLEANUP_PERIOD);
        stop.store(true, Ordering::Relaxed);
        (oom_exit, prober.join())
    });
    let (code, took) = oom_exit?;
    let max_latency = max_latency.map_err(|_| "the API prober panicked")??;
    ensure(k3s_pid(master)? == before, "k3s was restarted")?;
    assert_undisturbed(cluster, &pod_states)?;
    Ok(format!(
        "exit code {code} after {:.1} s; the slowest response took {:.1} s",
        took.as_secs_f64(),
        max_latency.as_secs_f64()
    ))
}

/// Returns the exit code of the memory hog once it has been killed.
fn oom_exit(master: &Node) -> Result<Value, String> {
    let pod = get(master, &format!("pod {MEMORY_HOG}"))?;
    let state = &pod["status"]["containerStatuses"][0]["state"];
    let code = &state["terminated"]["exitCode"];
    // Killed by SIGKILL.
    if *code == 137 {
        Ok(code.clone())
    } else {
        Err(state.to_string())
    }
}

/// Queries the API until `stop` is set. Returns the highest latency.
fn max_latency(master: &Node, stop: &AtomicBool) -> Result<Duration, String> {
    let mut longest = Duration::ZERO;
    while !stop.load(Ordering::Relaxed) {
        let start = Instant::now();
        master.kubectl(&["get", "--raw", "/readyz"])?;
        longest = longest.max(start.elapsed());
    }
    Ok(longest)
}

/// Simulates a changed token: k3s rewrites the token file, but not its copy in the datastore.
fn check_changed_tokens(cluster: &mut Cluster) -> Result<String, String> {
    let path = data_dir(cluster.master()).join("server/cred/passwd");
    let node = &mut cluster.nodes[0];
    stop(node)?;
    let table = fs::read_to_string(&path).map_err(|error| error.to_string())?;
    let other = table.replace(",node,node,", "0,node,node,");
    if other == table {
        return Err("the file has no agent token".to_owned());
    }
    fs::write(&path, other).map_err(|error| error.to_string())?;
    let start = Instant::now();
    node.start();
    wait_for_state(node, "ready");
    Ok(format!("ready after {}", seconds_since(start)))
}

/// Rotates k3s's token. It then differs from the cluster key, which k3s gets as its token at each
/// start.
fn check_token_rotation(master: &Node) -> Result<String, String> {
    const NEW: &str = "An0therClusterKeyAn0therKey00003";
    // Logged once the data is encrypted with the new token.
    const BOOTSTRAP_SAVED: &str = "Saving cluster bootstrap data to datastore";
    let program = stored_path(&master.spec.storage, &this_k3s());
    let program = program.display().to_string();
    let options = ["--data-dir", DATA, "--new-token", NEW];
    let command = [&[program.as_str(), "token", "rotate"][..], &options].concat();
    let saves = || k3s_log(master).matches(BOOTSTRAP_SAVED).count();
    let saves_before = saves();
    // k3s's client gives up after 10 s. The server continues, and then rejects a second request.
    match master.exec(&command) {
        Err(error) if !error.contains("Client.Timeout exceeded") => return Err(error),
        _ => wait_for(|| ensure(saves() > saves_before, "the rotation has not finished"))?,
    }
    sigkill(k3s_pid(master)?)?;
    wait_for(|| {
        let status = master.status()?;
        let problems = status["problems"].to_string();
        ensure(problems.contains("cluster.cluster_key_file"), problems)
    })?;
    let line = config_line(master, "cluster_key_file");
    let file = line.split('"').nth(1).ok_or("no path of the cluster key")?;
    fs::write(file, "AWrongClusterKeyAWrongKey0000004").map_err(|error| error.to_string())?;
    match reload(master) {
        Err(output) if output.contains("E-RELOAD-KEY") => {}
        other => return Err(format!("a reload with a wrong key: {other:?}")),
    }
    fs::write(file, NEW).map_err(|error| error.to_string())?;
    let start = Instant::now();
    reload(master)?;
    wait_for_state(master, "ready");
    Ok(format!(
        "ready {} after a reload with it",
        seconds_since(start)
    ))
}

fn check_fatal_error_reported(cluster: &Cluster) -> Result<String, String> {
    let master = cluster.master();
    set_config(master, "k3s", "args", "[\"--kubelet-arg=max-pods=many\"]")?;
    let output = reload(master);
    let log = k3s_log_tail(master);
    set_config(master, "k3s", "args", "[]")?;
    let second_reload = reload(master);
    wait_for_state(master, "ready");
    second_reload?;
    match output {
        Err(output) if output.contains("max-pods") => {
            Ok(output.lines().next().unwrap_or_default().to_owned())
        }
        other => Err(format!("{other:?}\n{log}")),
    }
}

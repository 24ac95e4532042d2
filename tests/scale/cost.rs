//! Measures time and memory, and formats the rows of the result table.

use std::fs::{self, OpenOptions};
use std::io::{Read as _, Seek as _, Write as _};
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use hepto_tests::Node;

/// Path of the file to which rows are appended. If it is unset, they are only printed.
const TABLE_ENV: &str = "HEPTO_OUTPUT";

/// Elapsed or CPU time, and memory in bytes.
#[derive(Debug, Clone, Copy)]
pub struct Cost {
    pub time: Duration,
    pub memory: u64,
}

impl Cost {
    fn display(self) -> String {
        let seconds = self.time.as_secs_f64();
        let time = match seconds {
            0.0..1.0 => format!("{:.0} ms", seconds * 1000.0),
            1.0..10.0 => format!("{seconds:.1} s"),
            _ => format!("{seconds:.0} s"),
        };
        format!("{time}, {} MiB", self.memory >> 20)
    }
}

/// Adds a row with the cost at both sizes, and the ratios.
pub fn row(what: &str, typical: (&str, Cost), large: (&str, Cost)) {
    let ratio = |typical: f64, large: f64| format!("{:.1}", large / typical);
    let time = ratio(typical.1.time.as_secs_f64(), large.1.time.as_secs_f64());
    let memory = ratio(typical.1.memory as f64, large.1.memory as f64);
    let [few, many] = [typical, large].map(|(size, cost)| format!("{size}: {}", cost.display()));
    let row = format!("| {what} | {few} | {many} | {time} | {memory} |\n");
    print!("{row}");
    if let Some(table) = std::env::var_os(TABLE_ENV) {
        let table = OpenOptions::new().append(true).open(table);
        let added = table.and_then(|mut table| table.write_all(row.as_bytes()));
        added.expect("append to the table");
    }
}

/// Runs a command that must succeed, in the home of `node` if given. Returns its elapsed time and
/// peak memory.
pub fn measure(node: Option<&Node>, command: &mut Command) -> Cost {
    let mut log = tempfile::tempfile().expect("a log");
    command.stdout(Stdio::null());
    command.stderr(log.try_clone().expect("a second descriptor"));
    let start = Instant::now();
    let mut child = match node {
        Some(node) => node.home().space().spawn(command).expect("spawn"),
        None => command.spawn().expect("spawn"),
    };
    let status = PathBuf::from(format!("/proc/{}/status", child.id()));
    let mut memory = 0;
    let exit_status = loop {
        // Peak resident memory so far.
        let text = fs::read_to_string(&status).unwrap_or_default();
        let peak = text.lines().find_map(|line| line.strip_prefix("VmHWM:"));
        let peak = peak.and_then(|peak| peak.trim().strip_suffix(" kB")?.parse::<u64>().ok());
        memory = peak.map_or(memory, |peak| peak << 10);
        if let Some(exit_status) = child.try_wait().expect("wait for the child") {
            break exit_status;
        }
        thread::sleep(Duration::from_millis(2));
    };
    let time = start.elapsed();
    let mut stderr = String::new();
    let read = log.rewind().and_then(|()| log.read_to_string(&mut stderr));
    assert!(
        exit_status.success() && read.is_ok(),
        "{command:?}: {stderr}"
    );
    Cost { time, memory }
}

/// Returns the CPU time of all threads of the node's supervisor.
pub fn cpu_time(node: &Node) -> Duration {
    let tasks = fs::read_dir(format!("/proc/{}/task", node.pid())).expect("node is running");
    let task_nanos = |task: fs::DirEntry| {
        let text = fs::read_to_string(task.path().join("schedstat")).ok()?;
        text.split(' ').next()?.parse::<u64>().ok()
    };
    Duration::from_nanos(tasks.flatten().filter_map(task_nanos).sum())
}

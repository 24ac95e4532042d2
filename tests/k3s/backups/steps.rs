//! Follows an operation through the master's logs, which is much faster than polling its record.

use std::fs::File;
use std::io::{Read, Seek, SeekFrom};
use std::path::Path;

use hepto_tests::Node;
use hepto_volume::model::Step;

use crate::stand_in_file;

/// An instant of an operation at which a test injects a fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Point {
    /// The step was recorded.
    Begin(Step),
    /// The step is replacing the `PersistentVolume`.
    DeleteVolume(Step),
    DeletePod,
    /// The result was recorded. The nodes have yet to clean up.
    End,
}

/// The points that one operation passes.
pub struct StepLog {
    master: Tail,
    requests: Tail,
    steps: Vec<Step>,
    current: Step,
    pub has_ended: bool,
}

impl StepLog {
    /// Skips what was logged so far. `points` are those that the operation has.
    pub fn new(master: &Node, points: &[Point]) -> StepLog {
        let step = |point: &Point| match point {
            Point::Begin(step) => Some(*step),
            _ => None,
        };
        StepLog {
            master: Tail::new(&master.config.with_extension("log")),
            requests: Tail::new(&stand_in_file(master, "requests")),
            steps: points.iter().filter_map(step).collect(),
            current: Step::Start,
            has_ended: false,
        }
    }

    /// Returns the points that were passed since the last call.
    pub fn read(&mut self) -> Vec<Point> {
        let mut points = Vec::new();
        for line in self.master.read().lines() {
            let is_message = |text: &str| line.contains(&format!(" {text} application="));
            if let Some(step) = self.steps.iter().find(|step| is_message(step.describe())) {
                self.current = *step;
                points.push(Point::Begin(*step));
            } else if is_message("finished an operation") {
                self.has_ended = true;
                points.push(Point::End);
            }
        }
        // A full disk can truncate a line, so it may not be valid JSON.
        let requests = self.requests.read();
        for line in requests.lines().filter(|line| line.contains("\"DELETE\"")) {
            if line.contains("/persistentvolumes/") {
                points.push(Point::DeleteVolume(self.current));
            } else if line.contains("/pods/") {
                points.push(Point::DeletePod);
            }
        }
        points
    }
}

/// Reads what is appended to a file.
struct Tail {
    file: File,
    incomplete: Vec<u8>,
}

impl Tail {
    fn new(path: &Path) -> Tail {
        let mut file = File::open(path).expect("open a log");
        file.seek(SeekFrom::End(0)).expect("skip earlier lines");
        let incomplete = Vec::new();
        Tail { file, incomplete }
    }

    /// Returns the new complete lines.
    fn read(&mut self) -> String {
        let bytes = &mut self.incomplete;
        self.file.read_to_end(bytes).expect("read a log");
        let end = bytes.iter().rposition(|byte| *byte == b'\n');
        let lines: Vec<u8> = bytes.drain(..end.map_or(0, |end| end + 1)).collect();
        String::from_utf8_lossy(&lines).into_owned()
    }
}

//! Limits the rate of progress reports.

use std::time::{Duration, Instant};

use super::request::CaptureProgress;

const REPORT_INTERVAL: Duration = Duration::from_millis(250);

pub(super) struct Progress<'a> {
    callback: &'a mut dyn FnMut(CaptureProgress),
    state: CaptureProgress,
    reported_at: Instant,
}

impl<'a> Progress<'a> {
    pub fn new(callback: &'a mut dyn FnMut(CaptureProgress)) -> Self {
        Self {
            callback,
            state: CaptureProgress::default(),
            reported_at: Instant::now(),
        }
    }

    /// Sets the number of bytes that are still to be read, and reports it.
    pub fn set_remaining(&mut self, bytes: u64) {
        self.state.total_bytes = self.state.read_bytes.saturating_add(bytes);
        self.report();
    }

    pub fn advance(&mut self, bytes: u64) {
        self.state.read_bytes += bytes;
        self.state.total_bytes = self.state.total_bytes.max(self.state.read_bytes);
        if self.reported_at.elapsed() >= REPORT_INTERVAL {
            self.report();
        }
    }

    pub fn report(&mut self) {
        (self.callback)(self.state);
        self.reported_at = Instant::now();
    }
}

//! Work that takes its time, on a thread of its own inside the node's network.

use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::Duration;

use tokio::sync::mpsc as channel;

use crate::api_target::Enter;

/// How far it is, for the supervisor. Dropping it ends the worker at its next pause.
#[derive(Debug)]
pub struct Worker<T> {
    _wanted: mpsc::Sender<()>,
    heard: channel::UnboundedReceiver<T>,
    is_over: bool,
    /// What was last heard.
    pub last: Option<T>,
}

/// The worker's own end of it.
pub struct Context<T> {
    wanted: mpsc::Receiver<()>,
    tell: channel::UnboundedSender<T>,
}

impl<T: Clone + PartialEq + Send + 'static> Worker<T> {
    /// Begins it.
    pub fn begin(name: &str, enter: Enter, run: impl FnOnce(&Context<T>) + Send + 'static) -> Self {
        let (still_wanted, wanted) = mpsc::channel();
        let (tell, heard) = channel::unbounded_channel();
        spawn(name, move || match enter() {
            Ok(()) => run(&Context { wanted, tell }),
            Err(error) => tracing::debug!(%error, "the node's network cannot be entered"),
        });
        Worker {
            _wanted: still_wanted,
            heard,
            is_over: false,
            last: None,
        }
    }

    /// Waits for news; none, once, when it is over. Cancel-safe.
    pub async fn heard(&mut self) -> Option<T> {
        if self.is_over {
            return std::future::pending().await;
        }
        loop {
            let news = self.heard.recv().await;
            self.is_over = news.is_none();
            if news.is_none() || news != self.last {
                self.last = news.clone().or(self.last.take());
                return news;
            }
        }
    }
}

impl<T> Context<T> {
    /// Tells how far it is.
    pub fn tell(&self, news: T) {
        // Nobody listens any more when it is not wanted any more.
        drop(self.tell.send(news));
    }

    /// Pauses; whether it is still wanted then.
    pub fn goes_on(&self, pause: Duration) -> bool {
        self.wanted.recv_timeout(pause) == Err(RecvTimeoutError::Timeout)
    }
}

/// Does `work` on a thread of its own, which may stay in the node's network.
pub fn spawn(name: &str, work: impl FnOnce() + Send + 'static) {
    let started = thread::Builder::new().name(name.into()).spawn(work);
    if let Err(error) = started {
        tracing::warn!(
            code = "E-RUN-THREAD",
            fix = "raise the limit of tasks (TasksMax= of the unit)",
            %error,
            name,
            "a part of the node's work could not be started; it is tried again when the node is next ready"
        );
    }
}

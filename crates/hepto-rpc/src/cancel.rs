//! Cancels a thread that blocks on sockets, by shutting them down.

use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::sync::{Arc, Mutex};

use hepto_base::sync::lock;
use rustix::net::{Shutdown, shutdown};

/// A cancellation token. Clones share it.
#[derive(Debug, Clone, Default)]
pub struct Cancel(Arc<Mutex<Inner>>);

#[derive(Debug, Default)]
struct Inner {
    is_cancelled: bool,
    sockets: Vec<OwnedFd>,
}

impl Cancel {
    /// Cancels, and shuts the watched sockets down.
    pub fn cancel(&self) {
        let mut inner = lock(&self.0);
        inner.is_cancelled = true;
        for socket in inner.sockets.drain(..) {
            let _ = shutdown(socket, Shutdown::Both);
        }
    }

    /// Whether any clone was cancelled.
    pub fn is_cancelled(&self) -> bool {
        lock(&self.0).is_cancelled
    }

    /// Whether both are clones of one token.
    pub fn is_same(&self, other: &Cancel) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }

    /// Has [`Cancel::cancel`] shut a socket down. The socket stays open as long as the token.
    pub fn watch(&self, socket: impl AsFd) -> io::Result<()> {
        let mut inner = lock(&self.0);
        if inner.is_cancelled {
            return Err(io::Error::other("cancelled"));
        }
        inner.sockets.push(socket.as_fd().try_clone_to_owned()?);
        Ok(())
    }
}

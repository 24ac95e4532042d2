//! Runs the decisions of `hepto-volume` in a node.
//!
//! `service` is what every node does: it serves requests, stores its state, enforces fences and
//! schedules jobs. `worker` is the process that runs a job, and `controller` drives a master's
//! decisions against Kubernetes.

mod controller;
mod launcher;
mod service;
mod worker;

pub use self::service::{VolumeOffer, Volumes, enforce_fences, expire_keys, inherit_volumes};
pub use self::worker::worker_main;

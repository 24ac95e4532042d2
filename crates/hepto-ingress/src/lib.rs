//! Websites with HTTPS on a hepto cluster.
//!
//! The [`commands`] store the [`Setup`] in a Secret, and install Traefik and cert-manager
//! (`cluster`). An ingress node labels its Node and publishes its status there. If the setup
//! approves the node, the leader lets it run Traefik and read the Secret, and lists its addresses in
//! the Services (`controllers`).
//!
//! The [`Service`] runs on every node and needs no master. It performs the checks and the DNS
//! updates that `hepto-ingress-failover` decides on, and reports the [`status`]. An ingress node
//! also requests the sites for the masters, which decide in `hepto-cluster-status` whether they are up.

mod check_client;
mod check_responder;
mod cluster;
pub mod commands;
mod controllers;
mod model;
mod rest;
mod service;
mod site_checker;
mod site_client;
pub mod status;
#[cfg(test)]
mod tests;

pub use self::model::chart::Chart;
pub use self::model::setup::{Dns, Setup, Token};
pub use self::service::Service;

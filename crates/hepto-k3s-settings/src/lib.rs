//! The settings of k3s as plain data: its [`source`], the operator's [`extra_args`], and the config
//! file that [`argument`] renders. Nothing here runs k3s or contacts Kubernetes, so validating a
//! config depends on neither.

pub mod argument;
pub mod compression;
pub mod digest;
pub mod download_url;
pub mod extra_args;
mod known_flags;
mod kubernetes_version;
pub mod pins;
mod refused_flags;
mod role;
pub mod role_args;
pub mod server_settings;
pub mod source;

pub use kubernetes_version::KubernetesVersion;
pub use role::Role;

/// Sandbox path of k3s's data directory.
pub const DATA_DIR: &str = "/var/lib/rancher/k3s";
/// Sandbox path of k3s's config directory.
pub const CONFIG_DIR: &str = "/etc/rancher/k3s";

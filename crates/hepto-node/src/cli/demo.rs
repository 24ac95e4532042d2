//! `hepto-node demo`: the command's arguments. The `hepto-demo` crate implements it.

use std::path::PathBuf;
use std::process::ExitCode;

use clap::{ArgGroup, Args};

/// Arguments of `demo`.
#[derive(Debug, Args)]
#[command(group = ArgGroup::new("kubernetes").args(["k3s", "auto"]).multiple(true))]
pub struct DemoArgs {
    /// Number of homes
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u8).range(2..=20))]
    nodes: u8,
    /// Also run k3s in each home: this binary, or `download` for the release that new clusters get
    #[arg(long, value_name = "PATH|download")]
    k3s: Option<PathBuf>,
    /// Run k3s and pods if possible: download what is missing, or else run only the mesh
    #[arg(long)]
    auto: bool,
    /// Keep the downloads in this directory, and reuse them
    #[arg(long, value_name = "DIR", requires = "kubernetes")]
    cache: Option<PathBuf>,
    /// Import this archive of k3s's images, or those in this directory; by default, --auto and --break download the release's
    #[arg(long, value_name = "ARCHIVE", requires = "kubernetes")]
    images: Option<PathBuf>,
    /// Download k3s from this HTTPS mirror of its releases
    #[arg(long, value_name = "URL", requires = "kubernetes")]
    mirror: Option<String>,
    /// Disconnect one home and reconnect it; with pods, destroy it and recover its application
    #[arg(long = "break")]
    cut: bool,
    /// Leave everything running at the end
    #[arg(long)]
    keep: bool,
}

/// Runs the demo until it completes or is interrupted.
pub fn run(args: DemoArgs) -> anyhow::Result<ExitCode> {
    hepto_demo::run(&hepto_demo::Options {
        nodes: args.nodes,
        k3s: args.k3s,
        auto: args.auto,
        cache: args.cache,
        images: args.images,
        mirror: args.mirror,
        simulate_outage: args.cut,
        keep: args.keep,
    })
}

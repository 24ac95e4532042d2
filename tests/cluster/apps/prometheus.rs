//! Runs Debian's Prometheus next to the nodes of a home, with the shipped rules, as in the guide.

use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::process::Command;
use std::sync::Arc;

use hepto_tests::Home;
use serde_json::Value;

use super::web;
use crate::process::Daemon;

const RULES: &str = include_str!("../../../dist/prometheus/hepto.rules.yaml");
const PORT: u16 = 9090;

/// A running Prometheus. Dropping this kills it.
pub struct Prometheus {
    home: Arc<Home>,
    _daemon: Daemon,
}

impl Prometheus {
    /// Starts Prometheus in a home, with its files in `dir`. `targets` are node names and their
    /// metrics ports.
    pub fn start(home: &Arc<Home>, dir: &Path, targets: &[(&str, u16)]) -> Prometheus {
        // Prometheus ignores a missing rule file, so the rules are embedded at compile time.
        let rules = dir.join("rules.yaml");
        fs::create_dir_all(dir).expect("create the directory");
        fs::write(&rules, RULES).expect("write the rules");
        let mut config = format!(
            "global: {{scrape_interval: 1s, evaluation_interval: 1s}}\nrule_files: [{rules:?}]\nscrape_configs:\n  \
             - job_name: hepto\n    static_configs:\n"
        );
        for (name, port) in targets {
            config += &format!(
                "      - targets: [\"127.0.0.1:{port}\"]\n        labels: {{instance: {name}}}\n"
            );
        }
        let path = dir.join("prometheus.yml");
        let mut command = Command::new("prometheus");
        command.arg("--storage.tsdb.path").arg(dir.join("data"));
        command.arg(format!("--web.listen-address={}", address()));
        Prometheus {
            home: home.clone(),
            _daemon: Daemon::start(home.space(), command.arg("--config.file"), &path, &config),
        }
    }

    /// Runs an instant query. Returns the labels and the value of each series.
    pub fn query(&self, query: &str) -> Result<Vec<(Value, String)>, String> {
        let body = web::get(
            self.home.space(),
            address(),
            "localhost",
            &format!("/api/v1/query?query={query}"),
        )?;
        let response: Value =
            serde_json::from_str(&body).map_err(|error| format!("{error} in {body}"))?;
        let series = response["data"]["result"].as_array().ok_or(body)?;
        let sample = |series: &Value| {
            let value = series["value"][1].as_str().unwrap_or_default();
            (series["metric"].clone(), value.to_owned())
        };
        Ok(series.iter().map(sample).collect())
    }
}

fn address() -> SocketAddr {
    SocketAddr::from((Ipv4Addr::LOCALHOST, PORT))
}

//! The Helm repositories of Traefik and cert-manager, served from local files.

use std::collections::BTreeMap;
use std::fs;

use serde_json::json;

/// Directory with the chart archives, under the names that `helm pull` gives them.
pub const CHARTS_ENV: &str = "HEPTO_CHARTS";
/// Name and repository of each chart.
const CHARTS: [(&str, &str); 2] = [
    ("traefik", "https://traefik.github.io/charts"),
    ("cert-manager", "https://charts.jetstack.io"),
];

/// Returns the files of both repositories by URL.
///
/// # Panics
/// If a chart is missing.
pub fn read() -> BTreeMap<String, Vec<u8>> {
    let directory = std::env::var_os(CHARTS_ENV)
        .unwrap_or_else(|| panic!("{CHARTS_ENV} is not set: run `make test-ingress`"));
    let entries = fs::read_dir(&directory)
        .unwrap_or_else(|error| panic!("{CHARTS_ENV}={}: {error}", directory.display()));
    let entries: Vec<_> = entries.flatten().collect();
    let mut files = BTreeMap::new();
    for (name, repository) in CHARTS {
        let mut versions = Vec::new();
        for entry in &entries {
            let file = entry.file_name().to_string_lossy().into_owned();
            let rest = file.strip_prefix(&format!("{name}-"));
            let Some(version) = rest.and_then(|rest| rest.strip_suffix(".tgz")) else {
                continue;
            };
            let url = format!("{repository}/{file}");
            versions.push(
                json!({ "apiVersion": "v2", "name": name, "version": version, "urls": [url] }),
            );
            files.insert(url, fs::read(entry.path()).expect("read the chart"));
        }
        assert!(
            !versions.is_empty(),
            "{CHARTS_ENV} has no {name}-VERSION.tgz; unset it, and run `make download`"
        );
        let index = json!({ "apiVersion": "v1", "entries": { name: versions } });
        files.insert(format!("{repository}/index.yaml"), index.to_string().into());
    }
    files
}

//! The environment of a node's programs, made from nothing: what they inherited could betray the supervisor's service to them
//! (`INVOCATION_ID`, `JOURNAL_STREAM`, `LISTEN_FDS`, `WATCHDOG_USEC`) or override their settings (`K3S_*`).

use std::path::{Path, PathBuf};

/// Where programs are looked for.
const PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// The host's, which the node's programs need too.
const PROXIES: [&str; 6] = [
    "HTTP_PROXY",
    "HTTPS_PROXY",
    "NO_PROXY",
    "http_proxy",
    "https_proxy",
    "no_proxy",
];

/// The environment that every program of a node starts from: PATH, HOME, and the host's proxies.
pub fn environment() -> Vec<(String, String)> {
    let mut environment = vec![
        ("PATH".to_owned(), PATH.to_owned()),
        ("HOME".to_owned(), "/root".to_owned()),
    ];
    environment.extend(
        PROXIES
            .iter()
            .filter_map(|name| Some(((*name).to_owned(), std::env::var(name).ok()?))),
    );
    environment
}

/// Looks a program of the host up in the node's `PATH`.
pub fn find_program(name: &str) -> Option<PathBuf> {
    let mut candidates = PATH
        .split(':')
        .map(|directory| Path::new(directory).join(name));
    candidates.find(|path| path.is_file())
}

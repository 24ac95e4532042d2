//! An agent's new k3s waits for the masters': no kubelet may be newer than an API server that it asks, by their minor versions
//! (Kubernetes' version skew policy). The earlier one works meanwhile.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use serde_json::Value;

use super::api::Masters;
use super::turn::{SILENT, Standing};
use crate::administrator::{Body, Said, ask_at};
use crate::api_target::Enter;
use crate::version::Kubernetes;
use crate::worker::Worker;

/// Between two looks.
const EVERY: Duration = Duration::from_secs(5);

/// Waits until no master that answers has an older Kubernetes than this `program`, which the operator calls `name`.
pub fn wait(masters: Masters, program: PathBuf, name: String, enter: Enter) -> Worker<Standing> {
    Worker::begin("hepto-turn", enter, move |context| {
        let new = Kubernetes::of(&program, &name);
        let began = Instant::now();
        loop {
            let standing = judge(new, &masters.versions(), began.elapsed());
            let is_over = standing == Standing::Ours;
            context.tell(standing);
            if is_over || !context.goes_on(EVERY) {
                return;
            }
        }
    })
}

/// What follows from the versions of the masters that answer.
fn judge(new: Kubernetes, versions: &[(String, Kubernetes)], waited: Duration) -> Standing {
    let older = versions
        .iter()
        .filter(|(_, has)| new.is_of_later_line(*has));
    let older: Vec<&str> = older.map(|(master, _)| master.as_str()).collect();
    match (older.is_empty(), versions.is_empty()) {
        (false, _) => Standing::Waits(format!(
            "{} has Kubernetes {new} too: masters are upgraded first",
            older.join(", ")
        )),
        // Perhaps this node's k3s is what is wrong.
        (true, true) if waited < SILENT => Standing::Waits("a master answers".into()),
        (true, _) => Standing::Ours,
    }
}

impl Masters {
    /// The Kubernetes of each master that answers.
    fn versions(&self) -> Vec<(String, Kubernetes)> {
        let credentials = self.target.credentials();
        let version = |address: SocketAddr| {
            let said = ask_at::<Value>(address, &credentials, "GET", "/version", Body::None);
            let Ok(Said::Object(version)) = said else {
                return None;
            };
            Kubernetes::read(version["gitVersion"].as_str()?)
        };
        let masters = self.addresses().into_iter();
        masters
            .filter_map(|(name, address)| Some((name, version(address)?)))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_agent_is_upgraded_when_no_master_is_older() {
        let version = |text: &str| Kubernetes::read(text).expect("a version");
        let new = version("v1.37.1+k3s1");
        let judged = |masters: &[(&str, &str)], waited| {
            let masters = masters
                .iter()
                .map(|(name, has)| ((*name).to_owned(), version(has)));
            judge(new, &masters.collect::<Vec<_>>(), waited)
        };
        let waits = |masters: &[(&str, &str)]| match judged(masters, 10 * SILENT) {
            Standing::Waits(what) => what,
            Standing::Ours => panic!("{masters:?}"),
        };
        let both = [("mars", "v1.37.0+k3s1"), ("venus", "v1.36.9+k3s1")];
        assert!(waits(&both).starts_with("venus has Kubernetes 1.37 too"));
        assert_eq!(
            judged(&both[..1], Duration::ZERO),
            Standing::Ours,
            "a patch is no line"
        );
        assert!(matches!(judged(&[], SILENT / 2), Standing::Waits(_)));
        assert_eq!(judged(&[], SILENT), Standing::Ours);
    }
}

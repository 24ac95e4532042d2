//! The summary that a member sends, and the cluster status that is built from it.
#![no_main]

use hepto_base::Seconds;
use hepto_cluster_status::{ClusterStatus, Node, Summary};
use hepto_fuzz as _;
use libfuzzer_sys::fuzz_target;

fuzz_target!(|json: &str| {
    let node = |name: &str| Node {
        name: name.into(),
        home: name.into(),
        master: name == "mars",
        summary: Summary::decode(json),
        summary_age_s: Some(Seconds(1)),
        ..Node::default()
    };
    let text = ClusterStatus::new("labo", "venus", vec![node("mars"), node("venus")]).text();
    assert!(!text.replace('\n', "").contains(char::is_control));
});

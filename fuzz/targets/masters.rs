//! Lists of masters, which any member can send: one offer on each line. The bits of a line's first
//! byte select the lists that the master signs, and an agent signs them all.
#![no_main]

use std::collections::BTreeSet;

use hepto_base::name::NodeName;
use hepto_config::master_state::{ListedMaster, MasterList, MasterState};
use hepto_fuzz::identity;
use hepto_masters::history::{Trust, sign};
use libfuzzer_sys::fuzz_target;

const CLUSTER: &str = "fuzz";

fuzz_target!(|data: &[u8]| {
    let [master, agent, own] =
        ["venus", "mars", "pluto"].map(|name| name.parse::<NodeName>().expect("a name"));
    let master_key = identity(1);
    let agent_key = identity(2);
    let agent_identity = hex::encode(agent_key.public());
    let trust = Trust {
        cluster: CLUSTER,
        own: &own,
        configured: std::slice::from_ref(&master),
        members: [
            (master.clone(), hex::encode(master_key.public())),
            (agent.clone(), agent_identity.clone()),
        ]
        .into(),
        revoked: BTreeSet::new(),
    };
    let is_agent =
        |listed: &ListedMaster| listed.name == agent || listed.identity == agent_identity;

    let mut state = MasterState::default();
    let mut authentic: Vec<MasterList> = Vec::new();
    for line in data.split(|byte| *byte == b'\n') {
        let Some((selection, json)) = line.split_first() else {
            continue;
        };
        let Ok(mut offer) = serde_json::from_slice::<Vec<MasterList>>(json) else {
            continue;
        };
        for (index, list) in offer.iter_mut().enumerate() {
            sign(CLUSTER, list, &agent_key);
            // The master never promotes the agent, so the agent's signature must never count.
            if selection & (1 << (index % 8)) != 0 && !list.masters.iter().any(is_agent) {
                sign(CLUSTER, list, &master_key);
                authentic.push(list.clone());
            }
        }
        let version = state.version();
        trust.merge(&mut state, &offer);
        assert!(state.version() >= version);
        if let Some(adopted) = state.lists.last() {
            let is_same = |list: &MasterList| {
                list.version == adopted.version && list.masters == adopted.masters
            };
            assert!(authentic.iter().any(is_same), "adopted {adopted:?}");
        }
        assert!(!trust.masters(&state).contains(&agent));
    }
});

//! Nodes that start from the state of an earlier release.

use std::time::Duration;

use hepto_ddns::Provider;

use super::{MAX_OUTAGE, World};

/// The `state` in `ingress.json` of the active node. `UPDATER` stands for [`UPDATER`].
const ACTIVE: &str = r#"{
    "verdicts":[{"address":"198.51.0.1","result":"reachable","checker":"b"},null],
    "dns_settings":"web.example.org,example.org desec https://dns.example/ ",
    "failover":{"tenure":{"baseline":{"ipv4":["198.51.0.1"],"ipv6":[]},
        "written":{"ipv4":["198.51.0.1"],"ipv6":[]},"has_written_ipv4":true,
        "expects_unknown_ipv4":false,"updated_at":900001},
        "record":{"ipv4":["198.51.0.1"],"ipv6":[]},"hold_down_until":0,"hold_down":0,
        "takeovers":[null,null,900001],"has_peer":true},
    "updaters":[UPDATER,UPDATER]}"#;
const UPDATER: &str = r#"{"published":{"ipv4":"source","ipv6":null},"ipv4":"198.51.0.1",
    "is_ipv4_confirmed":true,"updated_at":900001,"attempts":[null,900000],"is_dirty":false,
    "failure":null,"failure_count":0,"retry_at":0,"token_version":1,"probe_interval":0,
    "repair_interval":0,"repaired_at":0}"#;

#[test]
fn active_node_keeps_its_role_and_sends_only_an_overdue_refresh() {
    for (days, requests) in [(0, 0), (190, 1)] {
        let mut world = World::new(Provider::Desec, "A B", 0);
        world.now += Duration::from_hours(days * 24);
        world.omits_usage = true;
        world.internet.homes[0].has_ipv6 = false;
        for record in &mut world.zone.records {
            record.ipv4 = vec![world.internet.ipv4(0)];
        }
        world.set_state_file(0, ACTIVE.replace("UPDATER", UPDATER));
        (0..2).for_each(|node| world.start(node));
        assert_eq!((world.run(10), world.active()), (0, "A".into()));
        assert_eq!((world.run(900), world.zone.requests.len()), (0, requests));
        world.stop(0);
        world.assert_recovers(MAX_OUTAGE);
    }
}

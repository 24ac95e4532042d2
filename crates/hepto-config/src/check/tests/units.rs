//! Every setting with a unit uses the shared parsers.

use super::Fixture;

fn with_setting(setting: &str, value: &str) -> Fixture {
    let (section, key) = setting.split_once('.').expect("a section and a key");
    let lines = format!("[{section}]\n{key} = \"{value}\"");
    match section {
        "k3s" | "mesh" => Fixture::new().edit(&format!("[{section}]"), &lines),
        _ => Fixture::new().edit("[k3s]", &format!("{lines}\n[k3s]")),
    }
}

/// The setting, a released spelling, an equal one, and an ambiguous one.
const CASES: [[&str; 4]; 10] = [
    ["backup.space", "200G", "200 Go", "1,500 GB"],
    ["limits.memory", "1536M", "1.5GB", "2,048M"],
    ["limits.disk", "50G", "50g", "2.000G"],
    ["limits.bandwidth", "20M", "20 Mbit/s", "20 MB"],
    ["mesh.relay", "2500K", "2,5 Mbps", "20mb/s"],
    ["snapshot.space", "1024G", "1 TiB", "1,000M"],
    ["snapshot.rate", "500000", "4 Mbit/s", "512kb"],
    ["snapshot.every", "90m", "1h30", "1H30M"],
    ["k3s.drain", "90s", "90 secondes", "1M30S"],
    ["k3s.upgrade_timeout", "15m", "15 Minutes", "1,200s"],
];

#[test]
fn equal_spellings_give_equal_settings() {
    for [setting, released, other, _] in CASES {
        let [released, other] = [released, other].map(|value| {
            let (config, _) = with_setting(setting, value).check().expect(value);
            let k3s = config.k3s.expect("k3s is enabled");
            let sizes = (config.backup.space, config.limits, config.snapshot);
            format!(
                "{:?}",
                (sizes, config.mesh.relay, k3s.drain, k3s.upgrade_timeout)
            )
        });
        assert_eq!(released, other, "{setting}");
    }
}

#[test]
fn ambiguous_values_are_explained() {
    for [setting, _, _, ambiguous] in CASES {
        let output = with_setting(setting, ambiguous).output();
        assert!(
            output.contains("may mean") || output.contains("may mark"),
            "{output}"
        );
    }
}

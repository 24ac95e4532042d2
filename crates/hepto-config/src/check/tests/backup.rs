//! `[backup]`, and the volume port in `network.open`.

use std::fs;

use hepto_diagnostic::Code;

use super::Fixture;
use crate::Backup;

fn with_backup(lines: &str) -> Fixture {
    Fixture::with_section("backup", lines)
}

#[test]
fn nothing_is_offered_by_default() {
    let fixture = Fixture::new();
    let expected = Backup {
        space: 0,
        directory: fixture.path("srv/grumpy/backups"),
        include: Vec::new(),
    };
    assert_eq!(fixture.config().backup, expected);
}

#[test]
fn settings_are_parsed_and_shown() {
    let lines = "space = \"2T\"\ndirectory = \"DIR/usb\"\ninclude = [\"DIR/data/\", \"DIR/data\"]";
    let mut fixture = with_backup(lines);
    fs::create_dir(fixture.path("usb")).expect("a directory");
    let expected = Backup {
        space: 2 << 40,
        directory: fixture.path("usb"),
        include: vec![fixture.path("data")],
    };
    assert_eq!(fixture.config().backup, expected);
    fixture.text = fixture.shown();
    assert_eq!(fixture.config().backup, expected);
}

#[test]
fn default_directory_may_be_written_before_it_exists() {
    assert_eq!(
        with_backup("directory = \"DIR/srv/grumpy/backups\"").codes(),
        []
    );
}

#[test]
fn missing_directory_does_not_stop_a_node_that_has_run() {
    let fixture = with_backup("directory = \"DIR/unplugged\"");
    assert_eq!(fixture.codes(), [Code::E_BACKUP_DIRECTORY]);
    assert!(fixture.check().is_err() && fixture.check_lenient().is_ok());
}

#[test]
fn invalid_settings() {
    let outputs = [
        "space = \"200\"",
        "space = \"1,500G\"",
        "directory = \"usb\"",
        "directory = \"/var\"",
        "directory = \"DIR/k3s\"",
        "directory = \"DIR/unplugged\"",
        "directory = \"DIR/data/backups\"",
        "directory = \"DIR/srv\"",
        "directory = \"DIR/srv/grumpy/rancher\"",
        "include = [\"DIR/data/photos\"]",
    ]
    .map(|line| with_backup(line).output());
    assert!(outputs.iter().all(|output| !output.is_empty()));
    insta::assert_snapshot!(outputs.join("\n\n--------\n\n"));
}

#[test]
fn offer_without_firewall_is_a_warning() {
    let without_firewall =
        |lines| with_backup(lines).edit("[network]", "[network]\nfirewall = \"none\"");
    let has_warning = |lines| {
        without_firewall(lines)
            .codes()
            .contains(&Code::W_BACKUP_UNUSED)
    };
    assert!(!has_warning("space = \"0\""));
    assert!(has_warning("include = [\"DIR/data\"]"));
    insta::assert_snapshot!(without_firewall("space = \"1G\"").output());
}

/// Earlier releases accepted this port.
#[test]
fn open_volume_port_is_only_a_warning() {
    let open = "[network]\nopen = [\"tcp/7949\", \"udp/7949\"]\n";
    let mut fixture = Fixture::new();
    fixture.text = fixture.text.replace("\nopen = ", "\n#open = ");
    let fixture = fixture.edit("[network]\n", open);
    let config = fixture.config();
    assert_eq!(config.network.open.len(), 2);
    insta::assert_snapshot!(fixture.output());
}

//! `[ddns]` and its token file.

use std::fs;

use hepto_diagnostic::Code;

use super::{Fixture, set_mode};

const SECRET: &str = "s3cret";
const VALID: &str =
    "name = \"Mars.dedyn.io.\"\nprovider = \"desec\"\ntoken_file = \"DIR/keys/ddns\"";

fn with_ddns(lines: &str, token: &str, mode: u32) -> Fixture {
    let fixture = Fixture::with_section("ddns", lines);
    let path = fixture.path("keys/ddns");
    fs::write(&path, token).expect("a token file");
    set_mode(&path, mode);
    fixture
}

/// Returns the codes of the diagnostics, after asserting that they do not show the token.
fn codes(fixture: &Fixture) -> Vec<Code> {
    let output = fixture.output();
    assert!(!output.contains(SECRET), "{output}");
    fixture.codes()
}

#[test]
fn empty_section_disables_updates() {
    let config = with_ddns("", SECRET, 0o600).config();
    assert_eq!(config.ddns, None);
}

#[test]
fn settings_are_parsed_and_shown() {
    let lines = format!("{VALID}\nfamilies = [\"ipv6\"]");
    let mut fixture = with_ddns(&lines, "\u{feff}s3cret\r\n", 0o600);
    assert_eq!(codes(&fixture), []);
    let config = fixture.config();
    let ddns = config.ddns.as_ref().expect("a section");
    assert_eq!(ddns.settings.name, "mars.dedyn.io");
    assert_eq!(*ddns.read_token().expect("a token").0, SECRET);
    fixture.text = fixture.shown();
    assert!(!fixture.text.contains(SECRET));
    assert_eq!(fixture.config().ddns, config.ddns);
}

#[test]
fn only_generic_providers_combine_addresses() {
    let lines = format!("{VALID}\ncombine_addresses = true");
    assert_eq!(
        codes(&with_ddns(&lines, SECRET, 0o600)),
        [Code::E_DDNS_SETTING]
    );
    let lines = lines.replace("desec", "dyndns2") + "\nusername = 'a'\nurl = 'https://a.example/'";
    let mut fixture = with_ddns(&lines, SECRET, 0o600);
    fixture.text = fixture.shown();
    let shown = fixture.config().ddns.expect("a section");
    assert!(shown.settings.combine_addresses);
}

#[test]
fn invalid_settings_are_rejected_without_showing_the_token() {
    let provider = "provider = \"desec\"";
    for (old, new, code) in [
        ("Mars.dedyn.io.", "mars", Code::E_DDNS_SETTING),
        ("desec", "dyn", Code::E_DDNS_SETTING),
        ("desec", "duckdns", Code::E_DDNS_SETTING),
        ("desec", "ovh", Code::E_CONFIG_MISSING),
        ("desec", "url", Code::E_CONFIG_MISSING),
        (provider, "", Code::E_CONFIG_MISSING),
        ("desec\"", "desec\"\nfamilies = []", Code::E_DDNS_SETTING),
        ("desec\"", "desec\"\nusername = \"a\"", Code::E_DDNS_SETTING),
        (
            "desec\"",
            "ovh\"\nusername = \"a:s3cret\"",
            Code::E_DDNS_SETTING,
        ),
        (
            "desec\"",
            "desec\"\nurl = \"http://a.example/\"",
            Code::E_DDNS_URL,
        ),
        (
            "desec\"",
            "url\"\nurl = \"https://a.example/s3cret\"",
            Code::E_DDNS_URL,
        ),
        ("desec\"", "desec\"\ntoken = \"s3cret\"", Code::E_DDNS_TOKEN),
        ("DIR/keys/ddns", SECRET, Code::E_DDNS_TOKEN),
    ] {
        let fixture = with_ddns(&VALID.replace(old, new), SECRET, 0o600);
        assert_eq!(codes(&fixture), [code], "{new}");
        assert!(fixture.check().is_err(), "{new}");
    }
}

#[test]
fn token_must_be_hidden_from_pods() {
    let fixture = with_ddns(&VALID.replace("keys/ddns", "data/ddns"), SECRET, 0o600);
    fs::rename(fixture.path("keys/ddns"), fixture.path("data/ddns")).expect("rename");
    assert_eq!(codes(&fixture), [Code::E_DDNS_TOKEN]);
    assert!(fixture.check_lenient().is_err());
}

#[test]
fn unusable_token_file_is_an_error_that_a_running_node_tolerates() {
    for (token, mode, code) in [
        (SECRET, 0o644, Code::E_KEY_MODE),
        ("\r\n", 0o600, Code::E_DDNS_TOKEN),
        ("user\r\ns3cret\r\n", 0o600, Code::E_DDNS_TOKEN),
    ] {
        let fixture = with_ddns(VALID, token, mode);
        assert_eq!(codes(&fixture), [code], "{token}");
        assert_eq!(fixture.check_lenient().expect("a config").1.errors(), 1);
    }
}

#[test]
fn all_errors_are_reported_at_once() {
    let lines = "name = \"mars\"\nprovider = \"url\"\nurl = \"http://a.example/s3cret\"\n\
                 token_file = \"s3cret\"\npassword = \"s3cret\"";
    insta::assert_snapshot!(with_ddns(lines, SECRET, 0o600).output());
}

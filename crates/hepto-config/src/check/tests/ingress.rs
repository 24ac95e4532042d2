//! `[ingress]`.

use hepto_diagnostic::Code;

use super::Fixture;
use crate::renew;

fn with_ingress(line: &str) -> Fixture {
    Fixture::with_section("ingress", line)
}

#[test]
fn only_an_explicit_opt_in_enables_ingress() {
    for (fixture, expected) in [
        (Fixture::new(), false),
        (with_ingress(""), false),
        (with_ingress("enabled = false"), false),
        (with_ingress("enabled = true"), true),
    ] {
        let (config, report) = fixture.check().expect("input is valid");
        assert!(report.diagnostics.is_empty(), "{report}");
        assert_eq!(config.ingress.enabled, expected);
        let shown = fixture.shown();
        assert_eq!(shown.contains("[ingress]\nenabled = true"), expected);
    }
    assert!(with_ingress("enabled = \"yes\"").check().is_err());
}

#[test]
fn ingress_without_k3s_is_a_warning() {
    let has_warning = |line| {
        let fixture = with_ingress(line).edit("[k3s]\nenabled = true", "[k3s]\nenabled = false");
        fixture.codes().contains(&Code::W_INGRESS_NO_K3S)
    };
    assert!(has_warning("enabled = true"));
    assert!(!has_warning("enabled = false"));
}

#[test]
fn regenerated_config_keeps_the_opt_in() {
    let fixture = with_ingress("enabled = true");
    let path = fixture.path("grumpy.toml");
    std::fs::write(&path, &fixture.text).expect("a writable directory");
    let renewed = renew("[node]\nname = \"grumpy\"\n", &path).expect("valid TOML");
    assert!(renewed.contains("[ingress]\nenabled = true"), "{renewed}");
}

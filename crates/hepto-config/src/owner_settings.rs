//! Regenerates a config while preserving the settings of the machine's owner.

use std::path::Path;

use toml::de::DeTable;
use toml::{Table, Value};

use super::load::load_text;
use super::{Report, check};

/// Merges the owner's settings from the file at `path` into the generated config `new`. Returns
/// `new` unchanged if the file does not exist.
///
/// # Errors
/// The existing file's errors, if the owner's settings cannot be read from it.
pub fn renew(new: &str, path: &Path) -> Result<String, Report> {
    if !path.exists() {
        return Ok(new.to_owned());
    }
    let existing = load_text(path)?;
    merge(new, &existing).map_err(|_| check::check_portable(path, &existing))
}

/// Whether a setting belongs to the machine's owner: it controls what the node may use, store,
/// expose or change on the host.
fn is_owner_setting(section: &str, key: &str) -> bool {
    match section {
        "snapshot" | "backup" | "limits" | "metrics" | "ddns" | "ingress" => true,
        "node" => ["volume_image", "bulk_storage"].contains(&key),
        "network" => ["tune_host", "udp_bursts", "lan_access"].contains(&key),
        "mesh" => ["open_port", "relay"].contains(&key),
        _ => false,
    }
}

/// Adds the owner's settings from `existing` to `new`, unless `new` sets them itself.
///
/// Merging is idempotent.
///
/// # Errors
/// Either text is not valid TOML.
fn merge(new: &str, existing: &str) -> Result<String, toml::de::Error> {
    let generated: Table = new.parse()?;
    let existing: Table = existing.parse()?;
    let mut text = new.to_owned();
    for (section, settings) in &existing {
        let generated = generated.get(section).and_then(Value::as_table);
        let is_kept = |key: &str| {
            is_owner_setting(section, key)
                && generated.is_none_or(|generated| !generated.contains_key(key))
        };
        let settings = settings.as_table().into_iter().flatten();
        let kept: Table = settings
            .filter(|(key, _)| is_kept(key))
            .map(|(key, value)| (key.clone(), value.clone()))
            .collect();
        let lines: String = kept
            .iter()
            .map(|(key, value)| format!("\n{key} = {value}"))
            .collect();
        match header_end(&text, section)? {
            Some(at) => text.insert_str(at, &lines),
            None if lines.is_empty() => {}
            None => text.push_str(&format!("\n[{section}]{lines}\n")),
        }
    }
    Ok(text)
}

/// Returns the end of a section's header line, if there is one. Uses the parser, because the header
/// may be the first line or have a comment.
fn header_end(text: &str, section: &str) -> Result<Option<usize>, toml::de::Error> {
    let table = DeTable::parse(text)?;
    let header = table.get_ref().get(section).map(|value| value.span().end);
    Ok(header.map(|end| text[end..].find('\n').map_or(text.len(), |line| end + line)))
}

#[cfg(test)]
mod tests {
    use super::*;

    const NEW: &str = "# made\n\n[node]\nname = \"mars\"\n\n[network]\nmtu = 1400\n\n[snapshot]\nkeep = 4\n\n[limits]\n";

    #[test]
    fn merge_keeps_pods_off_the_lan() {
        let text = merge(NEW, "[network]\nlan_access = false\n").expect("TOML");
        assert!(text.contains("[network]\nlan_access = false\n"), "{text}");
    }

    #[test]
    fn merge_preserves_only_owner_settings() {
        let existing = "[node]\nname = \"venus\"\n[network]\ndns = [\"192.0.2.1\"]\ntune_host = true\n\
                     [snapshot]\nkeep = 2\nspace = \"1G\"\n\
                     [limits] # set by Paul\nmemory = \"4G\"\nbandwidth = { up = \"20M\", down = \"100M\" }\ncpu = 1.5\n\
                     [metrics]\nlisten = \"127.0.0.1:9586\"\n";
        let text = merge(NEW, existing).expect("TOML");
        insta::assert_snapshot!(text, @r#"
        # made

        [node]
        name = "mars"

        [network]
        tune_host = true
        mtu = 1400

        [snapshot]
        space = "1G"
        keep = 4

        [limits]
        bandwidth = { down = "100M", up = "20M" }
        cpu = 1.5
        memory = "4G"

        [metrics]
        listen = "127.0.0.1:9586"
        "#);
        assert_eq!(merge(NEW, &text).expect("TOML"), text, "idempotent");
    }

    #[test]
    fn merge_finds_unusual_section_headers() {
        let existing = "[network]\ntune_host = true\n[limits]\ncpu = 1.5\n[snapshot]\nkeep = 2\n";
        let new = "[network]\nmtu = 1400\n  [ limits ] # by [role]\nmemory = \"4G\"\n[snapshot]";
        let text = merge(new, existing).expect("TOML");
        assert_eq!(
            text,
            "[network]\ntune_host = true\nmtu = 1400\n  [ limits ] # by [role]\ncpu = 1.5\nmemory = \"4G\"\n\
             [snapshot]\nkeep = 2"
        );
        assert_eq!(merge(&text, existing).expect("TOML"), text, "idempotent");
    }

    #[test]
    fn merge_without_owner_settings_returns_new_config() {
        assert_eq!(merge(NEW, "[node]\nname = \"mars\"\n").expect("TOML"), NEW);
        assert_eq!(merge(NEW, "").expect("TOML"), NEW);
        assert!(merge(NEW, "[limits").is_err());
    }
}

//! The published JSON Schemas (2020-12) of the `--json` outputs and the config file, derived from
//! the types.
//!
//! The files are in `docs/reference/schema/`, and a test checks that they are up to date.

use hepto_config::File;
use schemars::Schema;
use schemars::generate::SchemaSettings;
use schemars::transform::{Transform, transform_subschemas};
use serde_json::Value;

/// Returns the schema of a config file, for TOML editors.
pub fn config() -> Schema {
    let settings = SchemaSettings::draft2020_12().for_deserialize();
    let mut schema = settings.into_generator().into_root_schema_for::<File>();
    remove_null(&mut schema);
    schema.insert("title".into(), "hepto-node's config file".into());
    schema
}

/// Removes `null` from optional keys: TOML has no null value.
fn remove_null(schema: &mut Schema) {
    if let Some(Value::Array(kinds)) = schema.get_mut("type") {
        kinds.retain(|kind| kind != "null");
        if let [kind] = kinds.as_slice() {
            let kind = kind.clone();
            schema.insert("type".into(), kind);
        }
    }
    if let Some(Value::Array(choices)) = schema.get_mut("anyOf") {
        choices.retain(|choice| choice["type"] != "null");
    }
    transform_subschemas(&mut remove_null as &mut dyn Transform, schema);
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::path::Path;

    use hepto_troubleshoot::cli::ping::PingReport;
    use hepto_volume_cli::{
        ErasureReport, FileEntry, HistoryEntry, OperationReport, RehearsalReport, RetentionReport,
    };
    use schemars::JsonSchema;

    use super::*;
    use crate::cli::config::CheckReport;
    use crate::cli::ingress::IngressReport;
    use crate::cli::json_error::ErrorReport;
    use crate::cli::master_snapshot::MasterSnapshotEntry;

    fn output<T: JsonSchema>() -> Schema {
        let settings = SchemaSettings::draft2020_12().for_serialize();
        settings.into_generator().into_root_schema_for::<T>()
    }

    /// The schemas of the config file and of every `--json` output.
    fn all() -> [(&'static str, Schema); 23] {
        [
            (
                "cluster-status",
                output::<hepto_cluster_status::ClusterStatus>(),
            ),
            ("config", config()),
            ("config-check", output::<CheckReport>()),
            ("config-diff", output::<hepto_config::Comparison>()),
            ("config-show", output::<hepto_config::EffectiveConfig>()),
            ("error", output::<ErrorReport>()),
            ("ingress-status", output::<IngressReport>()),
            ("notify-list", output::<hepto_notify::NotifyReport>()),
            (
                "mtu",
                output::<hepto_troubleshoot::path_mtu::PathMtuSurvey>(),
            ),
            ("node-list", output::<hepto_status::NodeList>()),
            ("peers", output::<Vec<hepto_status::PeerStatus>>()),
            ("ping", output::<PingReport>()),
            ("preflight", output::<hepto_setup::preflight::Report>()),
            ("snapshot-list", output::<Vec<MasterSnapshotEntry>>()),
            ("status", output::<hepto_status::Status>()),
            ("volume-erase", output::<ErasureReport>()),
            ("volume-retention", output::<RetentionReport>()),
            ("volume-files", output::<Vec<FileEntry>>()),
            ("volume-rehearse", output::<RehearsalReport>()),
            ("volume-history", output::<Vec<HistoryEntry>>()),
            ("volume-list", output::<hepto_status::VolumesStatus>()),
            ("volume-node", output::<hepto_volume_cli::NodeReport>()),
            ("volume-operation", output::<OperationReport>()),
        ]
    }

    #[test]
    fn published_schemas_are_up_to_date() {
        let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/reference/schema");
        let write = std::env::var_os("HEPTO_WRITE_SCHEMAS").is_some();
        for (name, schema) in all() {
            let path = dir.join(format!("{name}.json"));
            let text = serde_json::to_string_pretty(&schema).expect("JSON") + "\n";
            if write {
                fs::write(&path, &text).expect("repository file");
            }
            assert_eq!(
                fs::read_to_string(&path).unwrap_or_default(),
                text,
                "docs/reference/schema/{name}.json: regenerate it with HEPTO_WRITE_SCHEMAS=1 cargo test --bins schema"
            );
        }
        let file_count = fs::read_dir(dir).expect("a directory").count();
        assert_eq!(
            file_count,
            all().len(),
            "stale file in the schema directory"
        );
    }
}

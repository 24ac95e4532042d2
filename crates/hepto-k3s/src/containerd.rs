//! Extra containerd configuration: durable image layers, and OOM scores.
//!
//! containerd merges the drop-in files that its configuration imports. A newer k3s imports a
//! drop-in directory. For an older one, a template adds the `imports` line. A newer one would
//! reject that line as a duplicate.

use std::path::Path;

use hepto_diagnostic::{diagnostic, log};

use super::Error;
use super::config_files::ConfigDir;
use super::paths::{DATA_DIR, host_path};
use super::version::KubernetesVersion;

/// Location of the templates and the drop-in directory, relative to k3s's data directory.
const CONTAINERD_DIR: &str = "agent/etc/containerd";
/// Relative to [`CONTAINERD_DIR`].
const DROP_IN_DIR: &str = "config-v3.toml.d";
/// Without CAP_SYS_RESOURCE, runc cannot lower any container's OOM score, and every pod fails.
const OOM_SCORE_FILE: &str = "hepto-oom-score.toml";
const OOM_SCORE_CONFIG: &str = "version = 3

[plugins.'io.containerd.cri.v1.runtime']
  restrict_oom_score_adj = true
";
/// Syncs each layer before it is recorded as unpacked. The diff service unpacks imported archives
/// and local pulls. The transfer service bypasses it and never syncs; the second setting keeps the
/// kubelet's pulls away from that (`CheckLocalImagePullConfigs` in containerd's internal/cri/config).
const SYNC_FILE: &str = "hepto-sync.toml";
const SYNC_CONFIG: &str = "version = 3

[plugins.'io.containerd.service.v1.diff-service']
  sync_fs = true

[plugins.'io.containerd.cri.v1.images']
  image_pull_with_sync_fs = true
";
/// An owner's template for containerd 1. k3s ignores it if [`TEMPLATE`] exists.
const LEGACY_TEMPLATE: &str = "config.toml.tmpl";
/// If this template exists, k3s renders containerd's configuration from it.
const TEMPLATE: &str = "config-v3.toml.tmpl";
/// Start of our template. A template without it belongs to the owner.
const TEMPLATE_HEADER: &str = "# Written by hepto-node";

/// Writes the files that this k3s version needs, and removes the others.
pub fn prepare(
    directory: &Path,
    can_lower: bool,
    kubernetes: KubernetesVersion,
) -> Result<(), Error> {
    let path = host_path(directory, DATA_DIR).join(CONTAINERD_DIR);
    let drop_ins = ConfigDir::open(path.join(DROP_IN_DIR))?;
    let dir = ConfigDir::open(path)?;
    let mut template = dir.read(TEMPLATE);
    if let Some(damaged) = template.take_if(|text| text.is_empty() || text.contains('\0')) {
        log!(WARN, diagnostic!(W_K3S_REPAIRED, path = TEMPLATE));
        dir.write(&format!("{TEMPLATE}.damaged"), damaged.as_bytes())?;
        dir.remove(TEMPLATE)?;
    }
    let is_ours = |text: &String| text.starts_with(TEMPLATE_HEADER);
    let keeps_legacy_template = can_lower && dir.read(LEGACY_TEMPLATE).is_some();
    if keeps_legacy_template || kubernetes.imports_containerd_drop_ins() {
        if template.as_ref().is_some_and(is_ours) {
            dir.remove(TEMPLATE)?;
        }
    } else if template.as_ref().is_none_or(is_ours) {
        dir.write(TEMPLATE, template_with_imports().as_bytes())?;
    } else if !can_lower && template.is_some_and(|text| !text.contains(DROP_IN_DIR)) {
        log!(
            WARN,
            diagnostic!(W_K3S_RANK::template, file = TEMPLATE),
            line = imports()
        );
    }
    drop_ins.write(SYNC_FILE, SYNC_CONFIG.as_bytes())?;
    if can_lower {
        drop_ins.remove(OOM_SCORE_FILE)
    } else {
        drop_ins.write(OOM_SCORE_FILE, OOM_SCORE_CONFIG.as_bytes())
    }
}

fn imports() -> String {
    format!(
        "imports = [\"{}/{CONTAINERD_DIR}/{DROP_IN_DIR}/*.toml\"]",
        DATA_DIR
    )
}

/// Returns k3s's `base` template with the `imports` line in front. After it, the line would belong
/// to the last TOML table.
fn template_with_imports() -> String {
    format!(
        "{TEMPLATE_HEADER}, for a k3s that does not name this folder by itself.\n{}\n{{{{ template \"base\" . }}}}\n",
        imports()
    )
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    /// Prepares for this version. Returns whether the drop-in exists, and the template.
    fn prepared(root: &Path, can_lower: bool, version: &str) -> (bool, Option<String>) {
        let version = KubernetesVersion::parse(version).expect("a version");
        prepare(root, can_lower, version).unwrap();
        let dir = root.join("rancher").join(CONTAINERD_DIR);
        let drop_in =
            fs::read_to_string(dir.join(DROP_IN_DIR).join(OOM_SCORE_FILE)).unwrap_or_default();
        let template = fs::read_to_string(dir.join(TEMPLATE)).ok();
        (drop_in.contains("restrict_oom_score_adj = true"), template)
    }

    #[test]
    fn oom_score_is_restricted_without_capability() {
        let root = tempfile::tempdir().unwrap();
        assert_eq!(prepared(root.path(), true, "v1.36.2+k3s1"), (false, None));
        assert_eq!(prepared(root.path(), false, "v1.36.2+k3s1"), (true, None));
        let (drop_in, template) = prepared(root.path(), false, "v1.33.4+k3s1");
        let template = template.expect("an older k3s needs the template");
        let lines: Vec<&str> = template.lines().skip(1).collect();
        let expected = [
            "imports = [\"/var/lib/rancher/k3s/agent/etc/containerd/config-v3.toml.d/*.toml\"]",
            "{{ template \"base\" . }}",
        ];
        assert_eq!((drop_in, &lines[..]), (true, &expected[..]));
        assert_eq!(
            prepared(root.path(), false, "v1.36.2+k3s1"),
            (true, None),
            "a newer one would have the line twice"
        );
        prepared(root.path(), false, "v1.33.4+k3s1");
        let imports_sync_file = Some(template.clone());
        assert_eq!(
            prepared(root.path(), true, "v1.33.4+k3s1"),
            (false, imports_sync_file)
        );
    }

    #[test]
    fn custom_template_is_kept() {
        let root = tempfile::tempdir().unwrap();
        let dir = root.path().join("rancher").join(CONTAINERD_DIR);
        fs::create_dir_all(&dir).unwrap();
        fs::write(dir.join(TEMPLATE), "theirs").unwrap();
        for (can_lower, version) in [(true, "v1.36.2"), (false, "v1.36.2"), (false, "v1.33.4")] {
            let (_, template) = prepared(root.path(), can_lower, version);
            assert_eq!(template.as_deref(), Some("theirs"), "{version}");
        }
    }
}

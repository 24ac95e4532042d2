//! What containerd is told beside k3s's own configuration: to leave the OOM scores of containers alone.
//!
//! Without CAP_SYS_RESOURCE runc cannot lower the score of any container, and every pod fails. containerd merges further
//! files into its configuration where that names them. A newer k3s names a folder for them; for an older one its template
//! is extended by that line, which a newer one would then have twice, and refuse.

use std::path::Path;

use super::Error;
use super::config_files::Folder;
use super::paths::{DATA, outside};
use super::version::Kubernetes;

/// Where k3s looks for templates, and for the folder of further files, below its data.
const FOLDER: &str = "agent/etc/containerd";
/// The folder of further files.
const FURTHER: &str = "config-v3.toml.d";
/// Ours in it.
const SPARE: &str = "hepto-oom-score.toml";
/// What k3s makes its configuration of, if it is there.
const TEMPLATE: &str = "config-v3.toml.tmpl";
/// How our template begins; one that does not is the owner's.
const OURS: &str = "# Written by hepto-node";

/// Writes what a k3s of this version needs, and removes what it does not.
pub fn prepare(directory: &Path, can_lower: bool, kubernetes: Kubernetes) -> Result<(), Error> {
    let path = outside(directory, DATA).join(FOLDER);
    let further = path.join(FURTHER);
    if can_lower && !path.exists() {
        return Ok(());
    }
    let folder = Folder::open(path)?;
    let template = folder.read(TEMPLATE);
    let is_ours = |text: &String| text.starts_with(OURS);
    if can_lower || kubernetes.names_further_files() {
        if template.as_ref().is_some_and(is_ours) {
            folder.remove(TEMPLATE)?;
        }
    } else if template.as_ref().is_none_or(is_ours) {
        folder.write(TEMPLATE, extended().as_bytes())?;
    } else if template.is_some_and(|text| !text.contains(FURTHER)) {
        tracing::warn!(
            code = "W-K3S-RANK",
            fix = "begin it with the line that this message names, or give hepto-node the capability CAP_SYS_RESOURCE",
            line = imports(),
            "pods cannot start, since {TEMPLATE} is not ours and lacks a line"
        );
    }
    match can_lower {
        true if !further.join(SPARE).exists() => Ok(()),
        true => Folder::open(further)?.remove(SPARE),
        false => Folder::open(further)?.write(
            SPARE,
            b"version = 3\n\n[plugins.'io.containerd.cri.v1.runtime']\n  restrict_oom_score_adj = true\n",
        ),
    }
}

fn imports() -> String {
    format!("imports = [\"{}/{FOLDER}/{FURTHER}/*.toml\"]", DATA)
}

/// k3s's own template, `base`, with the line before it: what stands behind would belong to the last table.
fn extended() -> String {
    format!(
        "{OURS}, for a k3s that does not name this folder by itself.\n{}\n{{{{ template \"base\" . }}}}\n",
        imports()
    )
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    /// The files that are there after a k3s of this version was prepared, and what the template says.
    fn prepared(home: &Path, can_lower: bool, version: &str) -> (bool, Option<String>) {
        let version = Kubernetes::read(version).expect("a version");
        prepare(home, can_lower, version).unwrap();
        let folder = home.join("rancher").join(FOLDER);
        let spare = fs::read_to_string(folder.join(FURTHER).join(SPARE)).unwrap_or_default();
        let template = fs::read_to_string(folder.join(TEMPLATE)).ok();
        (spare.contains("restrict_oom_score_adj = true"), template)
    }

    #[test]
    fn oom_scores_are_left_alone_where_they_cannot_be_lowered() {
        let home = tempfile::tempdir().unwrap();
        assert_eq!(prepared(home.path(), true, "v1.36.2+k3s1"), (false, None));
        assert!(!home.path().join("rancher").exists(), "nothing is made");
        assert_eq!(prepared(home.path(), false, "v1.36.2+k3s1"), (true, None));
        let (spare, template) = prepared(home.path(), false, "v1.33.4+k3s1");
        let template = template.expect("an older k3s has to be led there");
        let lines: Vec<&str> = template.lines().skip(1).collect();
        let expected = [
            "imports = [\"/var/lib/rancher/k3s/agent/etc/containerd/config-v3.toml.d/*.toml\"]",
            "{{ template \"base\" . }}",
        ];
        assert_eq!((spare, &lines[..]), (true, &expected[..]));
        assert_eq!(
            prepared(home.path(), false, "v1.36.2+k3s1"),
            (true, None),
            "a newer one would have the line twice"
        );
        prepared(home.path(), false, "v1.33.4+k3s1");
        assert_eq!(prepared(home.path(), true, "v1.33.4+k3s1"), (false, None));
    }

    #[test]
    fn a_template_of_the_owner_stays() {
        let home = tempfile::tempdir().unwrap();
        let folder = home.path().join("rancher").join(FOLDER);
        fs::create_dir_all(&folder).unwrap();
        fs::write(folder.join(TEMPLATE), "theirs").unwrap();
        for (can_lower, version) in [(true, "v1.36.2"), (false, "v1.36.2"), (false, "v1.33.4")] {
            let (_, template) = prepared(home.path(), can_lower, version);
            assert_eq!(template.as_deref(), Some("theirs"), "{version}");
        }
    }
}

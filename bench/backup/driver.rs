//! Runs one capture for `make bench-backup`, and prints the result as JSON.

use std::collections::HashSet;
use std::env;
use std::error::Error;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use hepto_restic::{
    CaptureLimits, CaptureRequest, Cgroup, Directory, Freeze, Password, Result, Source, capture,
    create_repository, freeze_all, mapped_inodes, thaw_all,
};

const USAGE: &str = "\
usage: backup-driver capture STATE DIRECTORY...

Backs up each DIRECTORY to STATE/<its name>/repository, with the password in RESTIC_PASSWORD.
Freezes the cgroup in FREEZE_CGROUP if that is set.";

struct Cgroups(Vec<Cgroup>);

impl Freeze for Cgroups {
    fn mapped_inodes(&mut self) -> Result<HashSet<u64>> {
        mapped_inodes(&self.0)
    }

    fn freeze(&mut self, timeout: Duration) -> Result<()> {
        freeze_all(&self.0, timeout)
    }

    fn thaw(&mut self) -> Result<bool> {
        thaw_all(&self.0).map(|()| true)
    }
}

fn source(state: &Path, directory: &Path, password: &Password) -> Result<Source> {
    let state = state.join(directory.file_name().unwrap_or_default());
    let storage = Directory::new(state.join("repository"));
    if !storage.root().exists() {
        create_repository(&storage, password, 0)?;
    }
    Ok(Source {
        directory: directory.to_owned(),
        storage: Arc::new(storage),
        password: password.clone(),
        cache: state.join("cache"),
    })
}

fn main() -> Result<(), Box<dyn Error>> {
    let arguments: Vec<PathBuf> = env::args_os().map(PathBuf::from).collect();
    let [_, command, state, directories @ ..] = arguments.as_slice() else {
        return Err(USAGE.into());
    };
    let password = env::var("RESTIC_PASSWORD")?.parse()?;
    let volumes = directories
        .iter()
        .map(|directory| source(state, directory, &password))
        .collect::<Result<Vec<_>>>()?;
    match command.to_str() {
        Some("capture") => {
            let request = CaptureRequest {
                volumes,
                staging: state.clone(),
                hostname: "bench".to_owned(),
                capture_id: "bench".to_owned(),
                tags: Vec::new(),
                limits: CaptureLimits::default(),
            };
            let cgroup = env::var_os("FREEZE_CGROUP").map(Cgroup::open).transpose()?;
            let result = capture(
                &request,
                &mut Cgroups(cgroup.into_iter().collect()),
                &mut |_| {},
            )?;
            println!("{}", serde_json::to_string(&result)?);
        }
        _ => return Err(USAGE.into()),
    }
    Ok(())
}

//! Helpers for the systemd units that start nodes at boot.

use std::io;
use std::path::Path;
use std::process::Command;

/// The directory from which the unit `hepto-node@NAME` reads `NAME.toml`.
pub const CONFIG_DIR: &str = "/etc/hepto";

/// The unit for a config file, if systemd is running and has that unit.
pub fn unit(config: &Path) -> Option<String> {
    let is_in_config_dir = hepto_config::is_same_file(config.parent()?, Path::new(CONFIG_DIR));
    if !Path::new("/run/systemd/system").is_dir() || !is_in_config_dir {
        return None;
    }
    let instance = config.file_name()?.to_str()?.strip_suffix(".toml")?;
    let unit = format!("hepto-node@{instance}.service");
    systemctl(&["cat", "--no-pager", &unit]).ok()?;
    Some(unit)
}

/// Runs systemctl.
///
/// # Errors
/// Its error output, or the reason why it could not be run.
pub fn systemctl(arguments: &[&str]) -> io::Result<()> {
    let output = Command::new("systemctl").args(arguments).output()?;
    if output.status.success() {
        return Ok(());
    }
    let stderr = String::from_utf8_lossy(&output.stderr);
    Err(io::Error::other(stderr.trim()))
}

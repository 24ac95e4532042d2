//! The versions that hepto-node installs by default, from `versions.env`.

/// Returns the value of a variable in that file.
///
/// # Panics
/// If the file lacks the variable.
pub fn get(variable: &str) -> &'static str {
    let mut lines = include_str!("../../../versions.env").lines();
    let value = lines.find_map(|line| line.strip_prefix(variable)?.strip_prefix('='));
    value.expect("versions.env sets every variable that the code reads")
}

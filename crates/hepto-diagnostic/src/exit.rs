//! Process exit codes.

use std::process::ExitCode;

/// Process exit codes, as documented in `docs/reference/commands.md`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Exit {
    /// 1: the operation failed.
    Failed = 1,
    /// 2: invalid command line.
    Usage = 2,
    /// 3: the node is not running, or, for `status --check`, not ready.
    NotReady = 3,
    /// 4: for `status --check`, the node is ready but cannot reach a running peer.
    Unreached = 4,
    /// 5: for `status --check --strict`, the node reports a problem.
    Problem = 5,
    /// 75: this node is already running.
    AlreadyRunning = 75,
    /// 77: permission denied.
    NoPermission = 77,
    /// 78: the configuration is invalid; nothing was changed.
    BadConfig = 78,
    /// 130: interrupted by Ctrl-C, following the shell's convention for SIGINT.
    Interrupted = 130,
}

impl From<Exit> for ExitCode {
    fn from(exit: Exit) -> Self {
        ExitCode::from(exit as u8)
    }
}

#[cfg(test)]
mod tests {
    use super::Exit;

    /// Scripts and service managers, including the systemd unit, depend on these values.
    #[test]
    fn exit_codes_are_stable() {
        let codes = [
            (Exit::Failed, 1),
            (Exit::Usage, 2),
            (Exit::NotReady, 3),
            (Exit::Unreached, 4),
            (Exit::Problem, 5),
            (Exit::AlreadyRunning, 75),
            (Exit::NoPermission, 77),
            (Exit::BadConfig, 78),
            (Exit::Interrupted, 130),
        ];
        assert!(codes.iter().all(|(exit, code)| *exit as u8 == *code));
    }
}

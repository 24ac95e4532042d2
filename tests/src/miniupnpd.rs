//! Debian's miniupnpd, the port mapping daemon of many real routers.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use hepto_lab::Namespaces;

use crate::{TIMEOUT, until};

/// A miniupnpd process, killed on drop.
#[derive(Debug)]
pub struct Miniupnpd {
    child: Child,
    log: PathBuf,
}

impl Miniupnpd {
    /// Starts the daemon between the router's links `lab0` and `wan0`, and waits until it listens.
    ///
    /// Writes its config to `config`, with the extra lines `options`. The log and the PID file get
    /// the same path with other extensions.
    ///
    /// # Panics
    /// If it is not installed, or does not start.
    #[must_use]
    pub fn start(router: &Namespaces, config: &Path, options: &str) -> Miniupnpd {
        let text = format!(
            "ext_ifname=wan0\nlistening_ip=lab0\nuuid=fc4ec57e-b051-11db-88f8-0060085db3f6\n\
             {options}\n"
        );
        fs::write(config, text).expect("the config file");
        let log = config.with_extension("log");
        let mut command = Command::new("miniupnpd");
        command.arg("-d").arg("-f").arg(config);
        command.arg("-P").arg(config.with_extension("pid"));
        command
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(File::create(&log).expect("the log file"));
        let child = router.spawn(&mut command);
        let child = child.expect("Debian's package miniupnpd-nftables is installed");
        let daemon = Miniupnpd { child, log };
        // The PCP port is opened last, and only with this option.
        let last = match options.contains("enable_natpmp=yes") {
            true => "Listening for NAT-PMP/PCP",
            false => "HTTP listening",
        };
        until(TIMEOUT, "miniupnpd listens", || daemon.log().contains(last));
        daemon
    }

    /// Whether the last request about a renewed IPv6 pinhole was to delete it, and was refused.
    ///
    /// miniupnpd 2.3.1 loses the PCP nonce of a pinhole when it renews it, and takes a
    /// retransmitted request for a renewal. The pinhole then stays until its lease expires.
    #[must_use]
    pub fn refused_to_delete_renewed_pinhole(&self) -> bool {
        let log = self.log();
        let after_renewal = log.rsplit_once("updating pinhole");
        after_renewal.is_some_and(|(_, rest)| rest.contains("Unauthorized to remove PCP mapping"))
    }

    fn log(&self) -> String {
        fs::read_to_string(&self.log).unwrap_or_default()
    }
}

impl Drop for Miniupnpd {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

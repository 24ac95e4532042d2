//! Debian's miniupnpd, the port mapping daemon of many real routers.

use std::fs::{self, File};
use std::path::Path;
use std::process::{Child, Command, Stdio};

use hepto_lab::Namespaces;

use crate::{TIMEOUT, until};

/// A miniupnpd process, killed on drop.
#[derive(Debug)]
pub struct Miniupnpd(Child);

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
        let daemon = Miniupnpd(child.expect("Debian's package miniupnpd-nftables is installed"));
        // The PCP port is opened last, and only with this option.
        let last = match options.contains("enable_natpmp=yes") {
            true => "Listening for NAT-PMP/PCP",
            false => "HTTP listening",
        };
        until(TIMEOUT, "miniupnpd listens", || {
            fs::read_to_string(&log).is_ok_and(|log| log.contains(last))
        });
        daemon
    }
}

impl Drop for Miniupnpd {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

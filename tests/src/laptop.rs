//! An administrator's computer behind NAT, with the stock WireGuard client.

use std::fs;
use std::os::unix::fs::chown;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;

use crate::{Home, Lab, Namespaces, Node, Outcome, Router, TIMEOUT, ensure, shell, within};

const NOBODY: u32 = 65_534;
/// The build directory may be private, so the program is mounted here.
const PROGRAM: &str = "/run/hepto-node";

/// A laptop for one administrator. Its methods panic if the setup fails.
#[derive(Debug)]
pub struct Laptop {
    /// The home and working directory of its unprivileged user.
    pub directory: PathBuf,
    /// The file that [`Laptop::connect`] installs.
    pub kubeconfig: PathBuf,
    home: Arc<Home>,
    _router: Router,
}

impl Laptop {
    /// Creates it in home `number`, which is below 20 and not in use.
    #[must_use]
    pub fn new(lab: &Lab, number: u8) -> Laptop {
        let (router, home) = Router::create(lab, number);
        let directory = lab.directory.join(format!("laptop{number}"));
        fs::create_dir(&directory).expect("create the home directory");
        chown(&directory, Some(NOBODY), Some(NOBODY)).expect("hand it over");
        let script = format!(
            "ip route add default via 172.20.{number}.254; ip -6 route add default via 2001:db8:{number:x}::fe
            touch {PROGRAM}; mount --bind {:?} {PROGRAM}",
            lab.program
        );
        shell(home.space(), &script);
        let kubeconfig = directory.join(format!("access/{}.yaml", lab.cluster));
        Laptop {
            directory,
            kubeconfig,
            home,
            _router: router,
        }
    }

    /// Returns its namespaces.
    #[must_use]
    pub fn space(&self) -> &Namespaces {
        self.home.space()
    }

    /// Runs `admin add` with these arguments on a master, and connects with the result.
    pub fn enroll(&self, master: &Node, arguments: &[&str]) {
        let output = format!("--output={}/access", self.directory.display());
        master
            .run(&[&["admin", "add", &output], arguments].concat())
            .success();
        self.connect();
    }

    /// Starts the tunnels in the directory `access`, and waits until a master responds.
    pub fn connect(&self) {
        self.shell(&format!(
            "chown -R {NOBODY} access; for file in access/*.conf; do wg-quick up $file; done"
        ));
        within(2 * TIMEOUT, "a master responds to the laptop", || {
            let outcome = self.run(&["admin", "list"]);
            ensure(
                outcome.code == 0 || outcome.stderr.contains("E-ADMIN-DENIED"),
                outcome.text,
            )
        });
    }

    /// Builds a command of the unprivileged user, with `HEPTO_REMOTE` set, and with `hepto-node` on
    /// the `PATH`. Spawn it in [`Laptop::space`].
    #[must_use]
    pub fn command(&self, program: &str) -> Command {
        let mut command = Command::new(program);
        command
            .uid(NOBODY)
            .gid(NOBODY)
            .current_dir(&self.directory)
            .stdin(Stdio::null());
        command
            .env("HEPTO_REMOTE", &self.kubeconfig)
            .env("PATH", "/run:/usr/bin:/bin");
        command
    }

    /// Runs `hepto-node` as that user.
    #[must_use]
    pub fn run(&self, arguments: &[&str]) -> Outcome {
        Outcome::in_space(self.space(), self.command(PROGRAM).args(arguments))
    }

    /// Starts a script as root, with `KUBECONFIG` and `HEPTO_REMOTE` set. Its input stays open.
    #[must_use]
    pub fn spawn(&self, script: &str) -> Child {
        let mut command = Command::new("sh");
        let path = format!("/run:{}", std::env::var("PATH").unwrap_or_default());
        command.args(["-ec", script]).current_dir(&self.directory);
        command
            .env_clear()
            .env("PATH", path)
            .env("HOME", &self.directory);
        command.envs(["KUBECONFIG", "HEPTO_REMOTE"].map(|name| (name, &self.kubeconfig)));
        command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        self.space().spawn(&mut command).expect("spawn a shell")
    }

    /// Like [`Laptop::spawn`], and waits for the script.
    #[must_use]
    pub fn try_shell(&self, script: &str) -> Outcome {
        self.spawn(script)
            .wait_with_output()
            .expect("wait for the shell")
            .into()
    }

    /// Like [`Laptop::try_shell`], for a script that must succeed. Returns its standard output.
    #[track_caller]
    pub fn shell(&self, script: &str) -> String {
        self.try_shell(script).success()
    }
}

impl Drop for Laptop {
    fn drop(&mut self) {
        // wireguard-go exits when its interface is deleted.
        let _ = self.try_shell(
            "for link in $(wg show interfaces); do ip link delete $link; done
            while pgrep --ns $$ --nslist net -x wireguard-go; do sleep 0.1; done",
        );
    }
}

//! Starts and controls the reference WireGuard implementation.

use std::io::{BufRead, BufReader, Write};
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};

use base64::prelude::{BASE64_STANDARD, Engine};

use crate::home::{Home, PSK, private, public};

/// Selects the implementation: `wireguard-go` (the default) or `kernel`.
const PEER_ENV_VAR: &str = "HEPTO_INTEROP_PEER";

/// Creates the interface, then runs each input line and terminates its output with a dot. The home's
/// private `/run` holds wireguard-go's socket, whose path is fixed. Everything exits when standard
/// input closes.
const SCRIPT: &str = r#"
set -e
mkdir -p /run/wireguard
case "$1" in
  kernel)
    ip link add hepto0 type wireguard
    ;;
  wireguard-go)
    wireguard-go -f hepto0 >/run/log 2>&1 &
    for _ in $(seq 900); do [ -S /run/wireguard/hepto0.sock ] && break; sleep 0.05; done
    ;;
esac
echo .
while read -r line; do
  eval "$line" || exit 1
  echo .
done
"#;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    WireguardGo,
    Kernel,
}

impl Kind {
    fn from_env() -> Kind {
        match std::env::var(PEER_ENV_VAR).as_deref() {
            Err(_) | Ok("" | "wireguard-go") => Kind::WireguardGo,
            Ok("kernel") => Kind::Kernel,
            Ok(other) => panic!("{PEER_ENV_VAR}={other}: it may be `wireguard-go` or `kernel`"),
        }
    }

    fn name(self) -> &'static str {
        match self {
            Kind::WireguardGo => "wireguard-go",
            Kind::Kernel => "kernel",
        }
    }

    fn install_hint(self) -> &'static str {
        match self {
            Kind::WireguardGo => "are wireguard-go and wireguard-tools installed?",
            Kind::Kernel => {
                "is wireguard-tools installed, and has this kernel WireGuard (`modprobe wireguard`)?"
            }
        }
    }
}

/// The reference implementation, running as node 2 with node 1 as its peer.
pub struct ReferencePeer {
    pub home: Home,
    kind: Kind,
    child: Child,
    input: Option<ChildStdin>,
    output: BufReader<ChildStdout>,
}

impl ReferencePeer {
    pub fn start(home: Home) -> ReferencePeer {
        home.configure_wire(2);
        let kind = Kind::from_env();
        let mut child = home.run(|| {
            Command::new("unshare")
                .args(["--pid", "--fork", "--kill-child"])
                .args(["sh", "-c", SCRIPT, "sh", kind.name()])
                .env("WG_I_PREFER_BUGGY_USERSPACE_TO_POLISHED_KMOD", "1")
                .stdin(Stdio::piped())
                .stdout(Stdio::piped())
                .spawn()
                .expect("util-linux is installed")
        });
        let input = child.stdin.take();
        let output = BufReader::new(child.stdout.take().expect("piped"));
        let mut peer = ReferencePeer {
            home,
            kind,
            child,
            input,
            output,
        };
        peer.read_output("startup");
        peer.run(&format!(
            "echo {} >/run/private; echo {} >/run/psk",
            BASE64_STANDARD.encode(private(2)),
            BASE64_STANDARD.encode(PSK)
        ));
        peer.run("wg set hepto0 listen-port 51820 private-key /run/private");
        peer.add_peer("");
        peer.home.configure_overlay(2);
        peer
    }

    /// Sets node 1 as its peer. `settings` holds extra `wg set` arguments, such as an endpoint.
    pub fn add_peer(&mut self, settings: &str) {
        self.run(&format!(
            "wg set hepto0 peer {} preshared-key /run/psk allowed-ips 10.44.0.1/32,fd44::1/128 {settings}",
            BASE64_STANDARD.encode(public(1))
        ));
    }

    /// Returns a field of `wg show` for its peer: `latest-handshakes`, `endpoints` or `transfer`.
    pub fn show(&mut self, field: &str) -> String {
        let text = self.run(&format!("wg show hepto0 {field}"));
        let (_, value) = text.split_once('\t').expect("a line for its one peer");
        value.trim_end().to_owned()
    }

    /// Runs a shell command in its namespaces and returns the output.
    pub fn run(&mut self, line: &str) -> String {
        let input = self.input.as_mut().expect("stdin is open until drop");
        writeln!(input, "{line}").expect("the shell is running");
        self.read_output(line)
    }

    fn read_output(&mut self, line: &str) -> String {
        let mut text = String::new();
        while text != ".\n" && !text.ends_with("\n.\n") {
            let read = self
                .output
                .read_line(&mut text)
                .expect("the shell's output");
            assert!(
                read > 0,
                "{}: `{line}` failed: {}",
                self.kind.name(),
                self.kind.install_hint()
            );
        }
        text.truncate(text.len() - 2);
        text
    }
}

impl Drop for ReferencePeer {
    fn drop(&mut self) {
        drop(self.input.take());
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

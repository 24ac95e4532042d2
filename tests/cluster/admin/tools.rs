//! The everyday commands of kubectl, helm and hepto-node.

use std::fs;
use std::process::Child;

use hepto_tests::{Laptop, ensure};
use serde_json::json;

use crate::check::wait_for;
use crate::pods::{self, PORT};
use crate::report::Report;

/// A command in the background. Dropping it kills it.
pub struct Stream(pub Child);

impl Stream {
    /// Starts a command, and waits until it has printed `expected`.
    pub fn open(laptop: &Laptop, command: &str, expected: &str) -> Result<Stream, String> {
        let mut stream = Stream(laptop.spawn(&format!("exec {command} >out.$$ 2>&1")));
        let file = laptop.directory.join(format!("out.{}", stream.0.id()));
        let read = || fs::read_to_string(&file).unwrap_or_default();
        wait_for(|| ensure(read().contains(expected) || stream.has_ended(), read()))?;
        ensure(!stream.has_ended(), format!("{command}: {}", read()))?;
        Ok(stream)
    }

    pub fn has_ended(&mut self) -> bool {
        self.0.try_wait().expect("a child").is_some()
    }
}

impl Drop for Stream {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Runs a script whose output must contain `expected`.
pub fn prints(laptop: &Laptop, script: &str, expected: &str) -> Result<String, String> {
    let text = laptop.try_shell(script).text;
    ensure(text.contains(expected), format!("{script}: {text}")).map(|()| expected.to_owned())
}

/// Starts a pod `tools` on a node, in the laptop's namespace.
pub fn apply_pod(laptop: &Laptop, node: &str) -> Result<String, String> {
    let mut pod = pods::pod(node, None);
    pod["metadata"] = json!({ "name": "tools" });
    // It logs an error ten times per second.
    let logger =
        json!({ "name": "logger", "image": "hepto.test/pod:1", "args": ["fill", "/dev/full"] });
    pod["spec"]["containers"] = json!([pod["spec"]["containers"][0], logger]);
    wait_for(|| {
        prints(
            laptop,
            &format!("echo '{pod}' | kubectl apply -f -"),
            "pod/tools",
        )
    })?;
    prints(
        laptop,
        "kubectl wait --for=condition=Ready --timeout=240s pod/tools",
        "condition met",
    )
}

pub fn check(laptop: &Laptop, node: &str, situation: &str, report: &mut Report) {
    let title = |what: &str| format!("{situation}: {what}");
    report.check(&title("apply"), || apply_pod(laptop, node));
    report.check(&title("logs -f"), || {
        Stream::open(
            laptop,
            "kubectl logs -f --tail=0 tools -c logger",
            "no space",
        )
        .map(|_| "new lines arrive".into())
    });
    for (protocol, uses_websockets) in [("WebSocket", true), ("SPDY", false)] {
        let kubectl = format!(
            "env KUBECTL_REMOTE_COMMAND_WEBSOCKETS={uses_websockets} KUBECTL_PORT_FORWARD_WEBSOCKETS={uses_websockets} kubectl"
        );
        report.check(&title(&format!("exec, {protocol}")), || {
            prints(
                laptop,
                &format!("{kubectl} exec tools -c pod -- /pod ask 127.0.0.1:{PORT} 2>/dev/null"),
                "tools",
            )
        });
        report.check(&title(&format!("port-forward, {protocol}")), || {
            let _stream = Stream::open(
                laptop,
                &format!("{kubectl} port-forward tools {PORT}"),
                "Forwarding",
            )?;
            prints(
                laptop,
                &format!("timeout 60 bash -c 'cat </dev/tcp/127.0.0.1/{PORT}'"),
                "tools",
            )
        });
    }
    report.check(&title("helm install"), || {
        let helm = std::env::var("HEPTO_HELM").unwrap_or("helm".into());
        let script =
            format!("{helm} create site; {helm} install site ./site --wait --set replicaCount=0");
        prints(laptop, &script, "STATUS: deployed")
    });
}

/// Prints the output of a command while watches are open. `$1` is curl's option for the HTTP version.
const WITH_WATCHES: &str = r#"
value() { sed -n "s|^ *$1||p" "$KUBECONFIG" | head -n 1; }
value 'certificate-authority-data: ' | base64 -d >ca.pem
rm -rf watches; mkdir watches
curl --silent --no-buffer "$1" --parallel --parallel-max 100 --cacert ca.pem --connect-to "::$(value 'server: https://')" \
    -H "Authorization: Bearer $(value 'token: ')" --output 'watches/#1' \
    'https://masters.hepto.internal/api/v1/namespaces?watch=1&number=[1-70]' >/dev/null 2>&1 &
for _ in $(seq 120); do [ "$(ls watches | wc -l)" = 70 ] || sleep 1; done
# The limit is per gateway, and a command uses whichever responds first.
sed "s|server: https://.*|server: https://$(value 'server: https://')|" "$KUBECONFIG" >one-gateway.yaml
HEPTO_REMOTE=one-gateway.yaml hepto-node admin list || true
echo "$(grep -l ADDED watches/* | wc -l) open, $(grep -l 'limit of 64 connections' watches/* | wc -l) refused"
kill $!"#;

/// Checks more concurrent requests than an administrator has connections.
pub fn check_load(laptop: &Laptop, report: &mut Report) {
    report.check("helm installs a chart with 90 ConfigMaps", || {
        let helm = std::env::var("HEPTO_HELM").unwrap_or("helm".into());
        let script = format!(
            "{helm} create many; rm -r many/templates/*
            for n in $(seq 90); do echo \"{{apiVersion: v1, kind: ConfigMap, metadata: {{name: map-$n}} }}\" >many/templates/$n.yaml; done
            {helm} install many ./many"
        );
        prints(laptop, &script, "STATUS: deployed")
    });
    for (option, expected) in [
        ("--http2", ["70 open", "alice"]),
        ("--http1.1", ["6 refused", "E-ADMIN-REMOTE"]),
    ] {
        report.check(&format!("70 watches and a command, with {option}"), || {
            let text = laptop
                .try_shell(&format!("set -- {option}{WITH_WATCHES}"))
                .text;
            ensure(expected.iter().all(|part| text.contains(part)), &text)?;
            Ok(expected.join(", "))
        });
    }
    report.check("a command that needs a node says where it runs", || {
        wait_for(|| laptop.run(&["admin", "list"]).into_result())?;
        prints(
            laptop,
            "hepto-node invite sleepy",
            "run it as root on a node",
        )
    });
}

/// Checks hepto-node's own commands, without root.
pub fn check_commands(laptop: &Laptop, report: &mut Report) {
    for command in [
        "cluster status",
        "logs venus --k3s --lines 3",
        "volume list",
        "cluster upgrade",
    ] {
        report.check(&format!("hepto-node {command} from the laptop"), || {
            let output = laptop
                .run(&command.split(' ').collect::<Vec<_>>())
                .into_result()?;
            Ok(format!("{} lines", output.lines().count()))
        });
    }
}

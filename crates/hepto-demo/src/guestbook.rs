//! The demo's application: BusyBox's web server, with its page on a volume, and a pod that visits it.

use anyhow::Context as _;

use super::master::Master;

/// The application's namespace in `guestbook.yaml`.
pub const NAMESPACE: &str = "guestbook";
/// The URL of its Service.
pub const URL: &str = "http://web.guestbook/";
/// The command with which the visitor's pod requests the page. Some builds of BusyBox crash on
/// wget's own timeout option.
pub const VISIT: [&str; 9] = [
    "kubectl", "exec", "visitor", "--", "timeout", "10", "wget", "-qO-", URL,
];

/// Creates the application, with its volume on `node`, and the visitor on `visitor_node`.
/// Idempotent.
pub fn deploy(master: Master<'_>, node: &str, visitor_node: &str) -> anyhow::Result<()> {
    let helper_pod = master.run(&[
        "kubectl",
        "--namespace=kube-system",
        "get",
        "configmap/local-path-config",
        r"--output=jsonpath={.data.helperPod\.yaml}",
    ])?;
    let image = image_of(&helper_pod).context("k3s's storage provisioner names no image")?;
    let manifest = include_str!("guestbook.yaml")
        .replace("$NODE", node)
        .replace("$VISITOR_NODE", visitor_node)
        .replace("$IMAGE", image);
    master.run_with_input(&["kubectl", "apply", "--filename=-"], &manifest)?;
    Ok(())
}

/// Returns the image of the local-path provisioner's helper pod. It is the BusyBox in k3s's
/// archive, whose tag changes between releases.
fn image_of(manifest: &str) -> Option<&str> {
    let mut lines = manifest.lines();
    let value = lines.find_map(|line| line.trim().strip_prefix("image:"))?;
    Some(value.trim().trim_matches('"'))
}

/// Writes an entry through the pod on `node`. The application itself never writes one.
pub fn write(master: Master<'_>, node: &str) -> anyhow::Result<()> {
    let script = format!("date -u '+Hello from the home of {node}, at %T UTC' >/data/index.html");
    exec(master, node, &script).map(drop)
}

/// Requests the page through the cluster's DNS and the Service.
pub fn visit(master: Master<'_>) -> anyhow::Result<String> {
    Ok(master.run(&VISIT)?.trim_end().to_owned())
}

/// Requests the page from the web server on `node`.
pub fn read(master: Master<'_>, node: &str) -> anyhow::Result<String> {
    let page = exec(master, node, "wget -q -O - http://127.0.0.1:8080/")?;
    Ok(page.trim_end().to_owned())
}

/// Runs a shell script in the pod on `node`.
fn exec(master: Master<'_>, node: &str, script: &str) -> anyhow::Result<String> {
    let selector = format!("--field-selector=spec.nodeName={node},status.phase=Running");
    let pods = master.run(&[
        "kubectl", "-n", NAMESPACE, "get", "pods", "-oname", &selector,
    ])?;
    let pod = pods.lines().next();
    let pod = pod.with_context(|| format!("no pod of {NAMESPACE} is running on {node}"))?;
    master.run(&[
        "kubectl", "-n", NAMESPACE, "exec", pod, "--", "sh", "-c", script,
    ])
}

#[cfg(test)]
mod tests {
    use super::image_of;

    #[test]
    fn finds_the_helper_pods_image() {
        let manifest = "  - name: a\n    imagePullPolicy: Never\n    image: \"rancher/busybox:1\"";
        assert_eq!(image_of(manifest), Some("rancher/busybox:1"));
        assert_eq!(image_of("kind: Pod"), None);
    }
}

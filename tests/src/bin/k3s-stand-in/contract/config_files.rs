//! The required flags in the config file, and the files that they name.

use std::collections::BTreeSet;
use std::fs;
use std::net::{IpAddr, ToSocketAddrs};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use super::Violations;
use crate::config::{Config, Role};

pub(super) fn check(config: &Config, violations: &mut Violations) {
    settings(config, violations);
    match config.role {
        Role::Server => server(config, violations),
        Role::Agent => agent(config, violations),
    }
    files(config, violations);
}

fn settings(config: &Config, violations: &mut Violations) {
    let file = config.file.display();
    violations.require(
        config.file == Path::new("/etc/rancher/k3s/config.yaml"),
        format!("the config file is {file}"),
    );
    violations.require(
        config.data == Path::new("/var/lib/rancher/k3s"),
        "data-dir is not /var/lib/rancher/k3s",
    );
    violations.require(
        config.is_enabled("prefer-bundled-bin"),
        "prefer-bundled-bin is not true",
    );
    let kubelet = config.list("kubelet-arg");
    violations.require(
        kubelet.contains(&"node-status-update-frequency=20s"),
        "kubelet-arg lacks node-status-update-frequency=20s",
    );
    // Without this flag, both create the directory in the host's /usr.
    let plugins = "volume-plugin-dir=/var/lib/kubelet/";
    let has_plugin_dir = |flag: &str| {
        let list = config.list(flag);
        list.iter().any(|argument| argument.contains(plugins))
    };
    violations.require(
        has_plugin_dir("kubelet-arg"),
        "the kubelet makes /usr/libexec/kubernetes",
    );
    violations.require(
        config.role == Role::Agent || has_plugin_dir("kube-controller-manager-arg"),
        "the controller manager makes /usr/libexec/kubernetes",
    );
    // From 1.35 on, the kubelet exits on cgroup v1 without this flag. Before 1.31 the flag is
    // unknown.
    let has_v1 = !Path::new("/sys/fs/cgroup/cgroup.controllers").exists();
    let allows_v1 = kubelet.contains(&"fail-cgroupv1=false");
    violations.require(
        allows_v1 == (has_v1 && crate::version::minor() >= 35),
        "kubelet-arg has fail-cgroupv1=false, or lacks it, and should not",
    );
    // kube-proxy exits if it cannot write the host's conntrack limit.
    let proxy = config.list("kube-proxy-arg");
    violations.require(
        proxy.contains(&"conntrack-max-per-core=0"),
        "kube-proxy-arg lacks conntrack-max-per-core=0",
    );
    for secret in ["token", "agent-token", "cluster-secret"] {
        violations.require(
            !config.values.contains_key(secret),
            format!("{secret} is in the config file"),
        );
    }
    for forbidden in ["with-node-id", "rootless", "docker", "vpn-auth", "log"] {
        violations.require(
            !config.values.contains_key(forbidden),
            format!("{forbidden} is set"),
        );
    }
}

fn server(config: &Config, violations: &mut Violations) {
    let is = |name: &str, value: &str| config.text(name) == Some(value);
    for (name, value) in [
        ("flannel-backend", "host-gw"),
        ("egress-selector-mode", "disabled"),
        ("write-kubeconfig-mode", "0600"),
    ] {
        violations.require(is(name, value), format!("{name} is not {value}"));
    }
    violations.require(
        config.is_enabled("flannel-ipv6-masq"),
        "flannel-ipv6-masq is not true",
    );
    let advertised = config
        .text("advertise-address")
        .and_then(|address| address.parse().ok());
    let services = config.text("service-cidr").unwrap_or_default();
    let family = services
        .split('/')
        .next()
        .and_then(|address| address.parse::<IpAddr>().ok());
    match (advertised, family) {
        (Some(address), Some(service)) => {
            violations.require(
                config.addresses.contains(&address),
                "advertise-address is not a node-ip",
            );
            violations.require(
                address.is_ipv4() == service.is_ipv4(),
                "advertise-address is not of the family of the first service-cidr",
            );
        }
        _ => violations.require(false, "advertise-address or service-cidr is missing"),
    }
    let names = config.list("tls-san");
    let mut expected: Vec<String> = config.addresses.iter().map(IpAddr::to_string).collect();
    expected.push(config.node.clone());
    for name in expected {
        violations.require(
            names.contains(&name.as_str()),
            format!("tls-san lacks {name}"),
        );
    }
    for prefixes in ["cluster-cidr", "service-cidr"] {
        let families: Vec<bool> = config
            .text(prefixes)
            .unwrap_or_default()
            .split(',')
            .filter_map(|prefix| Some(prefix.split_once('/')?.0.parse::<IpAddr>().ok()?.is_ipv4()))
            .collect();
        let of_node: Vec<bool> = config.addresses.iter().map(IpAddr::is_ipv4).collect();
        violations.require(
            families == of_node,
            format!("{prefixes} has other families than node-ip"),
        );
    }
    let joins = config.text("server").is_some();
    violations.require(
        !joins || config.server().is_some_and(|name| name != config.node),
        "server is not https://NAME:6443 of another master",
    );
    violations.require(
        !(joins && config.is_enabled("cluster-init")),
        "a cluster is both founded and joined",
    );
}

fn agent(config: &Config, violations: &mut Violations) {
    let name = config.server();
    violations.require(name.is_some(), "server is not https://NAME:6443");
    for only_server in [
        "agent-token-file",
        "cluster-cidr",
        "service-cidr",
        "advertise-address",
        "disable",
    ] {
        violations.require(
            !config.values.contains_key(only_server),
            format!("{only_server} is set on an agent"),
        );
    }
    if let Some(name) = name {
        violations.require(
            name.parse::<IpAddr>().is_err(),
            "the server is named by address: it could never move",
        );
        let resolved = (name, 6443u16)
            .to_socket_addrs()
            .map(|mut found| found.next());
        violations.require(
            matches!(resolved, Ok(Some(_))),
            format!("the server's name {name} does not resolve"),
        );
    }
}

fn files(config: &Config, violations: &mut Violations) {
    let kubelet = fs::read_to_string(config.data.join("agent/etc/kubelet.conf.d/05-hepto.conf"));
    violations.require(
        kubelet
            .as_ref()
            .is_ok_and(|text| text.contains("\nimageMaximumGCAge: 2160h\n")),
        "kubelet would keep unused images until the disk is 85 % full",
    );
    violations.require(
        kubelet.is_ok_and(|text| text.contains("\nnodeLeaseDurationSeconds: 120\n")),
        "kubelet would renew its lease so often that it wears the masters' disks",
    );
    let mut secret = vec![config.file.display().to_string()];
    let flags: &[&str] = match config.role {
        Role::Server => &["token-file", "agent-token-file"],
        Role::Agent => &["token-file"],
    };
    let mut tokens = BTreeSet::new();
    for flag in flags {
        match config.token(flag) {
            Ok(token) => {
                violations.require(
                    token.len() >= 32,
                    format!("{flag}: shorter than 32 characters"),
                );
                violations.require(tokens.insert(token), "token and agent-token are the same");
            }
            Err(error) => violations.require(false, format!("{error:#}")),
        }
        secret.extend(config.text(flag).map(str::to_owned));
    }
    for path in secret {
        match fs::metadata(&path) {
            Ok(metadata) => {
                violations.require(
                    metadata.mode() & 0o7777 == 0o600,
                    format!("{path} is not of mode 0600"),
                );
                violations.require(metadata.uid() == 0, format!("{path} is not root's"));
            }
            Err(error) => violations.require(false, format!("{path}: {error}")),
        }
    }
    let resolvers = config.text("resolv-conf").unwrap_or_default();
    let text = fs::read_to_string(resolvers).unwrap_or_default();
    let found: Vec<&str> = text
        .lines()
        .filter_map(|line| line.strip_prefix("nameserver "))
        .map(str::trim)
        .collect();
    violations.require(
        !found.is_empty(),
        format!("resolv-conf ({resolvers}) names no resolver"),
    );
    let loopback = |address: &&str| {
        address
            .parse::<IpAddr>()
            .is_ok_and(|address| address.is_loopback())
    };
    violations.require(
        !found.iter().any(loopback),
        "resolv-conf names a loopback, which pods cannot reach",
    );
}

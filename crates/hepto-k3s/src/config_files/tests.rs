use std::os::unix::fs::PermissionsExt;

use super::*;
use crate::Arguments;
use crate::paths::CONFIG_DIR;

fn mode(path: &Path) -> u32 {
    fs::metadata(path).unwrap().permissions().mode() & 0o7777
}

#[test]
fn tokens_are_root_only_despite_leftovers() {
    let temp = tempfile::tempdir().unwrap();
    let path = temp.path().join("etc/k3s");
    let dir = ConfigDir::open(path.clone()).unwrap();
    for leftover in ["token", ".token.new"] {
        fs::write(path.join(leftover), "old").unwrap();
        fs::set_permissions(path.join(leftover), fs::Permissions::from_mode(0o644)).unwrap();
    }
    let token = Zeroizing::new("master".to_owned());
    let agent_token = Zeroizing::new("agent".to_owned());
    dir.write_tokens(&Secret::Server {
        token,
        agent_token: agent_token.clone(),
    })
    .unwrap();
    assert_eq!(mode(&path), 0o700);
    for (name, text) in [("token", "master"), ("agent-token", "agent")] {
        assert_eq!(mode(&path.join(name)), 0o600, "{name}");
        assert_eq!(fs::read_to_string(path.join(name)).unwrap(), text);
    }
    assert!(!path.join(".token.new").exists());

    dir.write_tokens(&Secret::Agent { token: agent_token })
        .unwrap();
    assert!(
        !path.join("agent-token").exists(),
        "a master that became an agent forgets the other token"
    );
    assert_eq!(fs::read_to_string(path.join("token")).unwrap(), "agent");
}

#[test]
fn created_by_hepto_is_decided_at_first_start() {
    let temp = tempfile::tempdir().unwrap();
    let data = temp.path().join("data");
    let new = ConfigDir::open(temp.path().join("new")).unwrap();
    assert!(new.created_by_hepto(&data).unwrap());
    fs::create_dir_all(data.join("server/db")).unwrap();
    assert!(
        new.created_by_hepto(&data).unwrap(),
        "the marker outlasts the creation of the datastore"
    );
    let old = ConfigDir::open(temp.path().join("old")).unwrap();
    assert!(!old.created_by_hepto(&data).unwrap());
    assert!(!old.created_by_hepto(&data).unwrap());
}

#[test]
fn lost_creation_marker_is_recovered_from_its_copy() {
    let node = tempfile::tempdir().unwrap();
    let data = host_path(node.path(), DATA_DIR);
    let config = ConfigDir::open(host_path(node.path(), CONFIG_DIR)).unwrap();
    assert!(config.created_by_hepto(&data).unwrap());
    fs::create_dir_all(data.join("server/db")).unwrap();
    copy_creation_marker(node.path()).unwrap();
    fs::remove_file(config.0.join(CREATED_BY_HEPTO_MARKER)).unwrap();
    assert!(config.created_by_hepto(&data).unwrap());
}

#[test]
fn debug_output_hides_secrets() {
    let secret = Secret::Agent {
        token: Zeroizing::new("hunter2".to_owned()),
    };
    assert!(!format!("{secret:?}").contains("hunter2"));
}

fn settings(role: Role, directory: &Path) -> Settings {
    let token = zeroize::Zeroizing::new("a-token-of-the-cluster".to_owned());
    Settings {
        arguments: Arguments::new(role, "grumpy".parse().unwrap()),
        held: None,
        secret: match role {
            Role::Server => Secret::Server {
                token: token.clone(),
                agent_token: token,
            },
            Role::Agent => Secret::Agent { token },
        },
        directory: directory.to_owned(),
        store: crate::acquire::Store::of(directory),
        resolv_conf: "nameserver 192.0.2.1\n".into(),
        unproxied: vec![],
        drain: std::time::Duration::from_secs(30),
    }
}

#[test]
fn files_are_root_only_and_config_has_no_secret() {
    for role in [Role::Server, Role::Agent] {
        let temp = tempfile::tempdir().unwrap();
        let mut settings = settings(role, temp.path());
        prepare(&mut settings, false).unwrap();
        write_secrets(&settings).unwrap();
        write_config(temp.path(), &settings.arguments, None).unwrap();
        let etc = host_path(temp.path(), CONFIG_DIR);
        let mut names: Vec<String> = Vec::new();
        for entry in std::fs::read_dir(&etc).unwrap() {
            let entry = entry.unwrap();
            assert_eq!(mode(&entry.path()), 0o600, "{entry:?}");
            names.push(entry.file_name().into_string().unwrap());
        }
        names.sort();
        let expected = match role {
            Role::Server => "agent-token config.yaml founded-by-hepto resolv.conf token",
            Role::Agent => "config.yaml resolv.conf token",
        };
        assert_eq!(names.join(" "), expected);
        let config = std::fs::read_to_string(etc.join("config.yaml")).unwrap();
        assert!(!config.contains("a-token-of-the-cluster"));
        assert_eq!(
            config.contains("secrets-encryption"),
            role == Role::Server,
            "a newly created cluster"
        );
    }
}

#[test]
fn pods_get_no_search_domain_of_the_host() {
    let temp = tempfile::tempdir().unwrap();
    let mut settings = settings(Role::Agent, temp.path());
    let kept = "options timeout:1\nnameserver 192.0.2.1\n";
    settings.resolv_conf = format!("search home.test lan\n{kept}domain\thome.test\n");
    prepare(&mut settings, false).unwrap();
    let written = std::fs::read_to_string(resolv_conf(temp.path())).unwrap();
    assert_eq!(written, kept);
}

#[test]
fn settings_change_is_detected() {
    let temp = tempfile::tempdir().unwrap();
    let agent = || settings(Role::Agent, temp.path());
    assert!(
        prepare(&mut agent(), false).unwrap(),
        "k3s has not been started yet"
    );
    record_start(&agent()).unwrap();
    assert!(!prepare(&mut agent(), false).unwrap());
    let mut other = agent();
    other.arguments.extra = vec!["--node-label=home=a".into()];
    assert!(prepare(&mut other, false).unwrap());
    assert!(
        prepare(&mut other, false).unwrap(),
        "changed until k3s is started with the new settings"
    );
    let mut other = agent();
    other.secret = Secret::Agent {
        token: Zeroizing::new("another-token".to_owned()),
    };
    assert!(
        prepare(&mut other, false).unwrap(),
        "a token change counts although it is not in the config"
    );
    let text = host_path(temp.path(), CONFIG_DIR).join(SETTINGS_DIGEST_FILE);
    let text = std::fs::read_to_string(text).unwrap();
    assert!(!text.contains("token"), "{text}");
}

#[test]
fn node_password_is_kept_or_regenerated() {
    let temp = tempfile::tempdir().unwrap();
    let path = host_path(temp.path(), "/etc/rancher/node/password");
    let text = || {
        prepare(&mut settings(Role::Agent, temp.path()), false).unwrap();
        fs::read_to_string(&path).unwrap()
    };
    let first = text();
    assert_eq!(
        (first.trim_end().len(), mode(&path)),
        (32, 0o600),
        "{first:?}"
    );
    assert_eq!(text(), first);
    for content in ["", "\0\0\0\0", "0a\0\0ff\n"] {
        fs::write(&path, content).unwrap();
        let other = text();
        assert_eq!(other.trim_end().len(), 32, "{content:?}");
        assert_ne!(other, first);
    }
    // A password from another k3s installation is kept, because its master knows it.
    fs::write(&path, "abc").unwrap();
    assert_eq!(text(), "abc");
}

#[test]
fn only_ha_member_holds_previous_server_settings() {
    for (masters, has_etcd, is_held) in [(3, true, true), (3, false, false), (1, true, false)] {
        let temp = tempfile::tempdir().unwrap();
        let mut settings = settings(Role::Server, temp.path());
        let names = ["grumpy", "sleepy", "happy"].map(|name| name.parse().unwrap());
        settings.arguments.masters = names[..masters].to_vec();
        let start = |settings: &mut Settings| {
            let changed = prepare(settings, has_etcd).unwrap();
            record_start(settings).unwrap();
            write_config(temp.path(), &settings.arguments, settings.held.as_ref()).unwrap();
            let config =
                fs::read_to_string(host_path(temp.path(), CONFIG_DIR).join(CONFIG)).unwrap();
            (changed, config.contains("traefik"))
        };
        assert_eq!(start(&mut settings), (true, true));
        settings.arguments.extra = vec!["--disable=".into()];
        assert_eq!(start(&mut settings), (!is_held, is_held));
        assert_eq!(start(&mut settings), (false, is_held), "after a reboot");
    }
}

#[test]
fn kubelet_that_knows_the_setting_verifies_no_pull_credentials() {
    let directory = tempfile::tempdir().unwrap();
    let arguments = Arguments::new(Role::Agent, "happy".parse().unwrap());
    let file = host_path(directory.path(), DATA_DIR)
        .join(KUBELET)
        .join(KUBELET_FILE);
    for (version, is_set) in [("v1.35.0+k3s1", true), ("v1.34.9+k3s1", false)] {
        let version = KubernetesVersion::parse(version).unwrap();
        write_kubelet(directory.path(), &arguments, version).unwrap();
        assert_eq!(
            fs::read_to_string(&file).unwrap().contains("NeverVerify"),
            is_set
        );
    }
}

#[test]
fn removal_of_a_master_needs_no_restart() {
    let temp = tempfile::tempdir().unwrap();
    let with_masters = |names: &[&str]| {
        let mut settings = settings(Role::Server, temp.path());
        settings.arguments.masters = names.iter().map(|name| name.parse().unwrap()).collect();
        settings.arguments.addresses = vec![[10, 98, 0, 1].into()];
        settings
    };
    let joining = with_masters(&["sleepy", "grumpy"]);
    record_start(&joining).unwrap();
    write_config(temp.path(), &joining.arguments, None).unwrap();
    assert!(prepare(&mut with_masters(&["grumpy", "happy"]), true).unwrap());
    let mut alone = with_masters(&["grumpy"]);
    assert!(!prepare(&mut alone, true).unwrap());
    assert!(argument::render(&alone.arguments).contains("leader-elect-renew-deadline"));
    alone.arguments.extra = vec!["--node-label=home=a".into()];
    assert!(prepare(&mut alone, true).unwrap());
}

use std::os::unix::fs::PermissionsExt;

use super::*;
use crate::Arguments;
use crate::paths::ETC;

fn mode(path: &Path) -> u32 {
    fs::metadata(path).unwrap().permissions().mode() & 0o7777
}

#[test]
fn secrets_are_for_root_alone_whatever_lay_there() {
    let home = tempfile::tempdir().unwrap();
    let path = home.path().join("etc/k3s");
    let folder = Folder::open(path.clone()).unwrap();
    for leftover in ["token", ".token.new"] {
        fs::write(path.join(leftover), "old").unwrap();
        fs::set_permissions(path.join(leftover), fs::Permissions::from_mode(0o644)).unwrap();
    }
    let (token, agent_token) = (
        Zeroizing::new("master".to_owned()),
        Zeroizing::new("agent".to_owned()),
    );
    folder
        .secrets(&Secret::Server {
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

    folder
        .secrets(&Secret::Agent { token: agent_token })
        .unwrap();
    assert!(
        !path.join("agent-token").exists(),
        "a master that became an agent forgets the other token"
    );
    assert_eq!(fs::read_to_string(path.join("token")).unwrap(), "agent");
}

#[test]
fn a_cluster_that_was_founded_stays_so_and_an_older_one_never_becomes_it() {
    let home = tempfile::tempdir().unwrap();
    let data = home.path().join("data");
    let new = Folder::open(home.path().join("new")).unwrap();
    assert!(new.founded(&data).unwrap());
    fs::create_dir_all(data.join("server/db")).unwrap();
    assert!(
        new.founded(&data).unwrap(),
        "its own datastore is no reason to think it older"
    );
    let old = Folder::open(home.path().join("old")).unwrap();
    assert!(!old.founded(&data).unwrap());
    assert!(!old.founded(&data).unwrap());
}

#[test]
fn secrets_do_not_print() {
    let secret = Secret::Agent {
        token: Zeroizing::new("hunter2".to_owned()),
    };
    assert!(!format!("{secret:?}").contains("hunter2"));
}

fn settings(role: Role, directory: &Path) -> Settings {
    let token = zeroize::Zeroizing::new("a-token-of-the-cluster".to_owned());
    Settings {
        arguments: Arguments {
            role,
            node: "grumpy".into(),
            masters: vec!["grumpy".into()],
            join: crate::Join::Known,
            addresses: vec!["10.44.7.9".parse().unwrap()],
            pods: vec!["10.42.0.0/16".parse().unwrap()],
            services: vec!["10.43.0.0/16".parse().unwrap()],
            link: "hepto0".into(),
            external: vec![],
            bind_overlay: false,
            founded: false,
            kubelet: Vec::new(),
            extra: vec![],
        },
        held: None,
        secret: match role {
            Role::Server => Secret::Server {
                token: token.clone(),
                agent_token: token,
            },
            Role::Agent => Secret::Agent { token },
        },
        directory: directory.to_owned(),
        hosts: "/run/hosts".into(),
        store: crate::acquire::Store::of(directory),
        resolv_conf: "nameserver 192.0.2.1\n".into(),
        unproxied: vec![],
        drain: std::time::Duration::from_secs(30),
    }
}

#[test]
fn every_file_of_k3s_is_written_for_root_alone_and_no_secret_is_in_the_config() {
    for role in [Role::Server, Role::Agent] {
        let home = tempfile::tempdir().unwrap();
        let mut settings = settings(role, home.path());
        prepare(&mut settings, false).unwrap();
        write_secrets(&settings).unwrap();
        write_config(home.path(), &settings.arguments, None).unwrap();
        let etc = outside(home.path(), ETC);
        let mut names: Vec<String> = Vec::new();
        for entry in std::fs::read_dir(&etc).unwrap() {
            let entry = entry.unwrap();
            assert_eq!(
                entry.metadata().unwrap().permissions().mode() & 0o777,
                0o600,
                "{entry:?}"
            );
            names.push(entry.file_name().into_string().unwrap());
        }
        names.sort();
        let server = [
            "agent-token",
            "config.yaml",
            "founded-by-hepto",
            "resolv.conf",
            "token",
        ];
        let agent = ["config.yaml", "resolv.conf", "token"];
        assert_eq!(
            names,
            if role == Role::Server {
                &server[..]
            } else {
                &agent[..]
            }
        );
        let config = std::fs::read_to_string(etc.join("config.yaml")).unwrap();
        assert!(!config.contains("a-token-of-the-cluster"));
        assert_eq!(
            config.contains("secrets-encryption"),
            role == Role::Server,
            "a cluster that was founded just now"
        );
    }
}

#[test]
fn a_change_of_the_config_is_noticed() {
    let home = tempfile::tempdir().unwrap();
    let agent = || settings(Role::Agent, home.path());
    assert!(
        prepare(&mut agent(), false).unwrap(),
        "none was started yet"
    );
    record_start(&agent()).unwrap();
    assert!(!prepare(&mut agent(), false).unwrap());
    let mut other = agent();
    other.arguments.extra = vec!["--node-label=home=a".into()];
    assert!(prepare(&mut other, false).unwrap());
    assert!(
        prepare(&mut other, false).unwrap(),
        "until it was started with that"
    );
    let mut other = agent();
    other.secret = Secret::Agent {
        token: Zeroizing::new("another-token".to_owned()),
    };
    assert!(
        prepare(&mut other, false).unwrap(),
        "a token is no line of the config"
    );
    let text = outside(home.path(), ETC).join(STARTED);
    let text = std::fs::read_to_string(text).unwrap();
    assert!(!text.contains("token"), "{text}");
}

#[test]
fn a_node_keeps_its_password_and_gets_one_where_a_power_cut_left_none() {
    let home = tempfile::tempdir().unwrap();
    let path = outside(home.path(), "/etc/rancher/node/password");
    let text = || {
        prepare(&mut settings(Role::Agent, home.path()), false).unwrap();
        fs::read_to_string(&path).unwrap()
    };
    let first = text();
    assert_eq!(
        (first.trim_end().len(), mode(&path)),
        (32, 0o600),
        "{first:?}"
    );
    assert_eq!(text(), first);
    for left in ["", "\0\0\0\0"] {
        fs::write(&path, left).unwrap();
        let other = text();
        assert_eq!(other.trim_end().len(), 32, "{left:?}");
        assert_ne!(other, first);
    }
    // Of another k3s, which its master knows.
    fs::write(&path, "abc").unwrap();
    assert_eq!(text(), "abc");
}

#[test]
fn only_a_member_of_several_masters_holds_its_previous_server_settings() {
    for (masters, has_etcd, is_held) in [(3, true, true), (3, false, false), (1, true, false)] {
        let home = tempfile::tempdir().unwrap();
        let mut settings = settings(Role::Server, home.path());
        let names = ["grumpy", "sleepy", "happy"].map(str::to_owned);
        settings.arguments.masters = names[..masters].to_vec();
        let start = |settings: &mut Settings| {
            let changed = prepare(settings, has_etcd).unwrap();
            record_start(settings).unwrap();
            write_config(home.path(), &settings.arguments, settings.held.as_ref()).unwrap();
            let config = fs::read_to_string(outside(home.path(), ETC).join(CONFIG)).unwrap();
            (changed, config.contains("traefik"))
        };
        assert_eq!(start(&mut settings), (true, true));
        settings.arguments.extra = vec!["--disable=".into()];
        assert_eq!(start(&mut settings), (!is_held, is_held));
        assert_eq!(start(&mut settings), (false, is_held), "after a reboot");
    }
}

use std::os::unix::fs::symlink;

use hepto_diagnostic::Code;

use super::*;

fn settings() -> Settings {
    Settings {
        cluster: "acides".into(),
        node: "grumpy".into(),
        directory: "/srv/grumpy".into(),
        storage: "/srv".into(),
        data: vec!["/srv/data".into(), "/mnt/disk".into()],
        netns: "/run/netns/hepto-acides.grumpy".into(),
        run_directory: "/run/hepto/acides.grumpy".into(),
        hosts: String::new(),
        resolv_conf: String::new(),
        hidden: vec!["/etc/hepto".into()],
        visible: vec!["/srv/.hepto/k3s".into(), "/usr/local/bin/k3s".into()],
        limits: Default::default(),
        volumes: Default::default(),
        executable: "/proc/self/exe".into(),
    }
}

fn host() -> Host {
    Host {
        resolv_conf: "/run/systemd/resolve/stub-resolv.conf".into(),
        modules: true,
        kmsg: true,
        var_run: false,
        uuid: true,
        ipc: vec!["/dev/shm".into(), "/dev/mqueue".into()],
        sysctls: vec!["vm/overcommit_memory".into()],
    }
}

fn position(steps: &[Step], predicate: impl Fn(&Step) -> bool) -> usize {
    steps
        .iter()
        .position(predicate)
        .expect("the step is planned")
}

fn binds_over(step: &Step, path: &str) -> bool {
    matches!(step, Step::Bind { target, .. } if target == Path::new(path))
}

#[test]
fn storage_is_covered_before_its_bind_mounts() {
    let steps = plan(&settings(), &host(), &[]).unwrap();
    let cover = position(
        &steps,
        |step| matches!(step, Step::Mount { target, .. } if target == Path::new("/srv")),
    );
    assert!(cover < position(&steps, |step| binds_over(step, "/srv/data")));
    assert!(cover < position(&steps, |step| binds_over(step, "/srv/.hepto/k3s")));
    // Paths that are not covered need no bind mount.
    assert!(
        !steps
            .iter()
            .any(|step| binds_over(step, "/mnt/disk") || binds_over(step, "/usr/local/bin/k3s"))
    );
}

#[test]
fn state_is_bound_from_node_directory() {
    let steps = plan(&settings(), &host(), &[]).unwrap();
    for (dir, target) in BINDS {
        assert!(
            steps.contains(&bind(Path::new("/srv/grumpy").join(dir), target)),
            "{target}"
        );
    }
}

#[test]
fn host_mount_points_exclude_private_paths() {
    let mount_points = mount_points(&settings(), &host());
    assert!(
        mount_points.contains(&("/etc/cni".into(), true))
            && mount_points.contains(&("/etc/machine-id".into(), false))
    );
    assert!(
        !mount_points
            .iter()
            .any(|(path, _)| path.starts_with("/run"))
    );
    let storage = Settings {
        storage: "/var/lib".into(),
        ..settings()
    };
    assert!(
        !super::mount_points(&storage, &host())
            .iter()
            .any(|(path, _)| path.starts_with("/var/lib"))
    );
}

#[test]
fn co_mounted_controllers_get_symlinks() {
    let hierarchy = |name: &str, version1: Option<&str>| Hierarchy {
        name: name.into(),
        version1: version1.map(String::from),
        base: "/sys/fs/cgroup".into(),
        directory: "/sys/fs/cgroup/x".into(),
    };
    let steps = cgroups(&[
        hierarchy("cpu,cpuacct", Some("cpu,cpuacct")),
        hierarchy("unified", None),
    ]);
    assert!(steps.contains(&Step::Link {
        path: "/sys/fs/cgroup/cpuacct".into(),
        target: "cpu,cpuacct".into()
    }));
    assert!(steps.contains(&mount_fs("cgroup2", "/sys/fs/cgroup/unified", "")));
    let steps = cgroups(&[hierarchy("", None)]);
    assert_eq!(steps, [mount_fs("cgroup2", "/sys/fs/cgroup/", "")]);
}

#[test]
fn required_paths_cannot_be_hidden() {
    for storage in ["/", "/usr", "/etc", "/var", "srv"] {
        let settings = Settings {
            storage: storage.into(),
            ..settings()
        };
        assert_eq!(
            plan(&settings, &host(), &[]).unwrap_err().code(),
            Code::E_SANDBOX_STORAGE,
            "{storage}"
        );
    }
    for hidden in ["/etc", "/var/lib", "/srv/data"] {
        let settings = Settings {
            hidden: vec![hidden.into()],
            ..settings()
        };
        assert_eq!(
            plan(&settings, &host(), &[]).unwrap_err().code(),
            Code::E_SANDBOX_HIDDEN,
            "{hidden}"
        );
    }
}

#[test]
fn dangling_symlink_is_resolved() {
    let dir = tempfile::tempdir().unwrap();
    let root = dir.path().canonicalize().unwrap();
    fs::create_dir(root.join("etc")).unwrap();
    symlink("../run/resolve/stub.conf", root.join("etc/resolv.conf")).unwrap();
    assert_eq!(
        resolve_symlinks(&root.join("etc/resolv.conf")),
        root.join("run/resolve/stub.conf")
    );
    symlink("resolv.conf", root.join("etc/second")).unwrap();
    assert_eq!(
        resolve_symlinks(&root.join("etc/second")),
        root.join("run/resolve/stub.conf")
    );
}

#[test]
fn key_in_system_directory_masks_only_the_file() {
    assert_eq!(mask(Path::new("/etc/hepto/a.key")), Path::new("/etc/hepto"));
    assert_eq!(mask(Path::new("/etc/a.key")), Path::new("/etc/a.key"));
    assert_eq!(mask(Path::new("/root/a.key")), Path::new("/root/a.key"));
}

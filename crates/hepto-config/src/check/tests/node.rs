//! Semantic errors in `[node]`, `[metrics]`, `[limits]` and `[snapshot]`.

use std::fs;

use hepto_diagnostic::Code;

use super::{Fixture, output_after, output_with};

#[test]
fn names() {
    insta::assert_snapshot!(output_after(&[
        ("name = \"grumpy\"", "name = \"Grumpy\""),
        ("name = \"grumpy\"", "name = \"snow-white-and-the-seven\""),
        ("name = \"grumpy\"", "name = \"\""),
        ("name = \"grumpy\"", "name = \"1234\""),
        ("name = \"acides\"", "name = \"a-cluster-of-dwarfs\""),
        ("master = \"grumpy\"", "master = \"gr_umpy\""),
    ]));
}

#[test]
fn storage() {
    let file = Fixture::new().edit("storage = \"DIR/srv\"", "storage = \"DIR/k3s\"");
    let below_file = Fixture::new().edit("storage = \"DIR/srv\"", "storage = \"DIR/k3s/srv\"");
    let rest = output_after(&[
        ("storage = \"DIR/srv\"", "storage = \"srv\""),
        ("storage = \"DIR/srv\"", "storage = \"DIR/nothing\""),
        ("storage = \"DIR/srv\"", "storage = \"/var/../tmp\""),
    ]);
    insta::assert_snapshot!([file.output(), below_file.output(), rest].join("\n\n"));
}

#[test]
fn storage_with_foreign_content() {
    let fixture = Fixture::new();
    fs::create_dir_all(fixture.path("srv/grumpy/wesher")).unwrap();
    insta::assert_snapshot!(fixture.output());
}

#[test]
fn as_root_storage_on_a_read_only_disk() {
    // Use a dedicated thread, so that its mount namespace and mounts disappear with it.
    let output = std::thread::spawn(|| {
        use nix::mount::{MsFlags, mount};
        let fixture = Fixture::new();
        let none = None::<&str>;
        nix::sched::unshare(nix::sched::CloneFlags::CLONE_NEWNS).expect("the tests need root");
        mount(none, "/", none, MsFlags::MS_REC | MsFlags::MS_PRIVATE, none)
            .expect("private mounts");
        mount(
            Some("tmpfs"),
            &fixture.path("srv"),
            Some("tmpfs"),
            MsFlags::MS_RDONLY,
            none,
        )
        .expect("a mount");
        let output = fixture.output();
        nix::mount::umount(&fixture.path("srv"))
            .expect("unmounted, so that the directory can be removed");
        output
    });
    insta::assert_snapshot!(output.join().expect("no panic"));
}

#[test]
fn data() {
    let link = Fixture::new().edit("data = [\"DIR/data\"]", "data = [\"DIR/link\"]");
    std::os::unix::fs::symlink(link.path("keys"), link.path("link")).unwrap();
    let rest = output_after(&[
        (
            "data = [\"DIR/data\"]",
            "data = [\"DIR/srv\", \"DIR/keys/sub\", \"DIR/srv/grumpy/x\", \"DIR\"]",
        ),
        (
            "data = [\"DIR/data\"]",
            "data = [\"data\", \"DIR/nothing\", \"/sys\", \"/var\", \"DIR/k3s\"]",
        ),
    ]);
    insta::assert_snapshot!([link.output(), rest].join("\n\n"));
}

#[test]
fn metrics() {
    let with = |line: &str| Fixture::new().edit("[k3s]", &format!("[metrics]\n{line}\n[k3s]"));
    let output: Vec<String> = [
        "listen = 9586",
        "listen = \"9586\"",
        "listen = \"localhost:9586\"",
        "listen = \"127.0.0.1:0\"",
        "listne = \"127.0.0.1:9586\"",
        "listen = \"0.0.0.0:9586\"",
        "listen = \"[::1]:9586\"",
    ]
    .map(|line| with(line).output())
    .into();
    insta::assert_snapshot!(output.join("\n\n"));
    let config = with("listen = \"[::1]:9586\"").config();
    let listen = config.metrics.listen.expect("given");
    assert_eq!(listen.to_string(), "[::1]:9586");
}

#[test]
fn limits() {
    let with = |line: &'static str| output_after(&[("[k3s]", &format!("[limits]\n{line}\n[k3s]"))]);
    let output: Vec<String> = [
        "memory = \"512M\"",
        "memory = \"50%\"",
        "memory = 4",
        "cpu = 0.1",
        "cpu = 150000",
        "cpu = \"150%\"",
        "pids = 100",
        "pids = 9999999",
        "disk = \"1G\"",
        "disk = \"half\"",
        "disk = \"9000T\"",
        "bandwidth = \"500K\"",
        "bandwidth = \"20 MB\"",
        "bandwidth = { up = \"1K\", down = \"99G\" }",
        "bandwidth = { sideways = \"20M\" }",
        "bandwith = \"20M\"",
    ]
    .map(with)
    .to_vec();
    insta::assert_snapshot!(output.join("\n\n--------\n\n"));

    let valid = "[limits]\nmemory = \"4G\"\ncpu = 2\npids = 4096\ndisk = \"50G\"\nbandwidth = { up = \"20M\" }\n[k3s]";
    let limits = Fixture::new().edit("[k3s]", valid).config().limits;
    let expected = crate::Limits {
        memory: Some(4 << 30),
        cpu: Some(2000),
        pids: Some(4096),
        disk: Some(50 << 30),
        up: Some(20_000_000),
        down: None,
        auto_shaping: true,
    };
    assert_eq!(limits, expected);

    let mesh = Fixture::new()
        .edit("enabled = true", "enabled = false")
        .edit("[k3s]", "[limits]\ncpu = 1\nbandwidth = \"20M\"\n[k3s]");
    assert_eq!(mesh.codes(), [Code::W_LIMITS_MESH_ONLY]);
    assert!(mesh.check().is_ok());
}

#[test]
fn master_snapshot() {
    let edits = [
        "every = \"often\"",
        "every = \"5s\"",
        "recipient = \"age1qqq\"",
        "recipient = \"AGE-SECRET-KEY-1FEZKUM7VT0H3N7P4HU904YTM92H88F3ZS5YGXLAADULHJSAWHJMQH7QDNY\"",
        "keep = -1",
        "agents = 51",
        "space = \"1X\"",
        "rate = \"12\"",
    ];
    let texts = edits.map(|line| format!("[snapshot]\n{line}\n[mesh]"));
    let output = output_with("[mesh]", &texts);
    assert!(
        !output.contains("FEZKUM7"),
        "a secret leaked into the output"
    );
    insta::assert_snapshot!(output);
}

#[test]
fn master_snapshot_settings_are_parsed() {
    let text = "every = \"90m\"\nkeep = 0\nspace = \"20M\"\nagents = 0\nrate = \"64K\"";
    let settings = Fixture::with_section("snapshot", text).config().snapshot;
    assert_eq!(settings.every, Some(std::time::Duration::from_secs(5400)));
    assert_eq!(
        (settings.keep, settings.agents, settings.recipient),
        (0, 0, None)
    );
    assert_eq!((settings.space, settings.rate), (20 << 20, 64 << 10));
    let never = Fixture::new().edit("[mesh]", "[snapshot]\nevery = \"never\"\n[mesh]");
    assert_eq!(never.config().snapshot.every, None);
}

#[test]
fn bulk_storage_may_be_unmounted_but_not_overlap_other_data() {
    let with_bulk = |path: &str| {
        let lines = format!("[node]\nbulk_storage = \"{path}\"");
        Fixture::with_section("backup", "directory = \"DIR/usb\"").edit("[node]", &lines)
    };
    for (path, expected) in [
        ("DIR/unmounted", &[][..]),
        ("/usr", &[Code::E_BULK_STORAGE]),
        ("DIR/srv/grumpy/large", &[Code::E_BULK_STORAGE]),
        ("DIR/usb", &[Code::E_BACKUP_DIRECTORY]),
    ] {
        let fixture = with_bulk(path);
        fs::create_dir(fixture.path("usb")).unwrap();
        assert_eq!(fixture.codes(), expected, "{path}");
    }
    let edit = ("[node]", "[node]\nbulk_storage = \"/usr\"");
    insta::assert_snapshot!("bulk_storage", output_after(&[edit]));
}

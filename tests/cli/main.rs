//! Commands that need no network, run as an operator would: exit codes, output, files and their
//! modes.

mod diff;
mod documents;
mod ingress;
mod recipes;
mod released;
mod schema;
mod tiers;
mod volume;

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use hepto_tests::{assert_contains, assert_lacks};
use tempfile::TempDir;

const OVERLAY: &str = "abcdefghijklmnopqrstuvwxyz012345";
const CLUSTER: &str = "ABCDEFGHIJKLMNOPQRSTUVWXYZ012345";

/// A temporary directory with a storage, a k3s binary and the guide's two-node inventory.
struct Fixture {
    directory: TempDir,
}

impl Fixture {
    fn new() -> Fixture {
        let fixture = Fixture {
            directory: tempfile::tempdir().expect("a directory"),
        };
        fs::create_dir(fixture.path("srv")).expect("a directory");
        fs::write(fixture.path("k3s"), "#!/bin/true\n").expect("a file");
        fs::set_permissions(fixture.path("k3s"), fs::Permissions::from_mode(0o755))
            .expect("set the mode");
        let inventory = format!(
            "[cluster]\n\
             grumpy ansible_host=1.2.3.4 iface=ens1 ip=2001:db8:1::1/64,192.0.2.123/24 gw=2001:db8:1::ffff,192.0.2.254\n\
             sleepy ansible_host=1.2.3.5 iface=ens1 ip=2001:db8:1::2/64,192.0.2.124/24 gw=2001:db8:1::ffff,192.0.2.254\n\
             [cluster:vars]\n\
             ansible_user=root # utilisateur pour la connexion SSH aux machines\n\
             storage_base={srv} # emplacement de stockage\n\
             k3s_binary={k3s}\n\
             anchors=[\"2001:db8:2::1\",\"sleepy.example.org\"] # liste des ancres du cluster\n\
             master=grumpy # nom du noeud master du cluster\n\
             mtu=1400 # MTU convenu pour le cluster\n\
             overlay_key={OVERLAY} # clé d'overlay de 32 caractères aléatoires\n\
             cluster_key={CLUSTER} # clé du cluster de 32 caractères aléatoires\n",
            srv = fixture.path("srv").display(),
            k3s = fixture.path("k3s").display(),
        );
        fs::write(fixture.path("inventory.ini"), inventory).expect("a file");
        fixture
    }

    fn path(&self, relative: &str) -> PathBuf {
        self.directory.path().join(relative)
    }

    /// Imports the inventory into the directory `out`.
    fn import(&self, extra_args: &[&str]) -> Output {
        let inventory = self.path("inventory.ini");
        let out = self.path("out");
        let mut arguments = vec!["import-inventory", text(&inventory), "--out", text(&out)];
        arguments.extend(extra_args);
        hepto(&arguments)
    }

    /// Returns the sorted file names in `out`.
    fn imported(&self) -> Vec<String> {
        let Ok(entries) = fs::read_dir(self.path("out")) else {
            return Vec::new();
        };
        let mut names: Vec<String> = entries
            .map(|entry| {
                entry
                    .expect("an entry")
                    .file_name()
                    .into_string()
                    .expect("UTF-8 text")
            })
            .collect();
        names.sort();
        names
    }
}

fn text(path: &Path) -> &str {
    path.to_str().expect("UTF-8 path")
}

fn hepto(arguments: &[&str]) -> Output {
    Command::new(env!("CARGO_BIN_EXE_hepto-node"))
        .args(arguments)
        .output()
        .expect("hepto-node runs")
}

/// Returns the command's exit code, stdout and stderr.
fn decode(output: &Output) -> (Option<i32>, String, String) {
    let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).expect("UTF-8");
    (
        output.status.code(),
        text(&output.stdout),
        text(&output.stderr),
    )
}

fn mode(path: &Path) -> u32 {
    fs::metadata(path).expect("a file").permissions().mode() & 0o7777
}

#[test]
fn imported_guide_inventory_passes_config_check() {
    let fixture = Fixture::new();
    let (code, output, stderr) = decode(&fixture.import(&[]));
    assert_eq!(code, Some(0), "{stderr}");
    assert_contains(&stderr, &["W-INV-COMMENT"]);
    assert_lacks(&stderr, &["error["]);
    let files = fixture.imported();
    let cluster = files[0].split('.').next().expect("a name").to_owned();
    assert!(
        output.contains(&cluster),
        "the generated name is printed: {output}"
    );
    let expected =
        ["agent.key", "cluster.key", "overlay.key"].map(|key| format!("{cluster}.{key}"));
    assert_eq!(
        files,
        [&expected[..], &["grumpy.toml".into(), "sleepy.toml".into()]].concat()
    );
    for file in &files {
        let expected = if file.ends_with(".key") { 0o600 } else { 0o644 };
        assert_eq!(
            mode(&fixture.path("out").join(file)) & !0o022,
            expected,
            "{file}"
        );
    }
    for node in ["grumpy", "sleepy"] {
        let (code, output, stderr) = decode(&hepto(&[
            "config",
            "check",
            text(&fixture.path(&format!("out/{node}.toml"))),
        ]));
        // The guide's interface does not exist on this host.
        let codes = stderr.matches("[W-").count() + stderr.matches("[E-").count();
        let expected = stderr.matches("[W-NET-PARENT-ABSENT]").count();
        assert_eq!(
            (code, codes),
            (Some(0), expected),
            "{node}: {output}{stderr}"
        );
    }

    let (code, output, _) = decode(&fixture.import(&[]));
    assert_eq!(code, Some(0));
    assert_eq!(
        output.matches("unchanged ").count(),
        5,
        "a second run changes nothing: {output}"
    );
}

#[test]
fn import_for_one_node_writes_only_its_keys() {
    let fixture = Fixture::new();
    let (code, ..) = decode(&fixture.import(&["-l", "sleepy"]));
    assert_eq!(code, Some(0));
    let files = fixture.imported();
    assert_eq!(files.len(), 3, "{files:?}");
    assert!(
        !files.iter().any(|file| file.ends_with("cluster.key")),
        "an agent needs no cluster key: {files:?}"
    );
    let (code, _, stderr) = decode(&fixture.import(&["-l", "sleppy"]));
    assert_eq!(code, Some(2));
    assert_contains(&stderr, &["E-INV-LIMIT", "sleepy?"]);
}

#[test]
fn an_import_that_would_overwrite_writes_nothing() {
    let fixture = Fixture::new();
    fs::create_dir(fixture.path("out")).expect("a directory");
    fs::write(fixture.path("out/sleepy.toml"), "# mine\n").expect("a file");
    let (code, _, stderr) = decode(&fixture.import(&[]));
    assert_eq!(code, Some(1));
    assert!(stderr.contains("E-INV-EXISTS"), "{stderr}");
    assert_eq!(fixture.imported(), ["sleepy.toml"]);
}

#[test]
fn a_bad_inventory_writes_nothing_and_shows_no_key() {
    let fixture = Fixture::new();
    let inventory = fs::read_to_string(fixture.path("inventory.ini")).expect("UTF-8 text");
    fs::write(
        fixture.path("inventory.ini"),
        inventory.replace("master=grumpy", "master=dopey\noops"),
    )
    .expect("a file");
    let (code, output, stderr) = decode(&fixture.import(&[]));
    assert_eq!((code, output.as_str()), (Some(78), ""));
    assert_contains(&stderr, &["E-INV-MASTER", "E-INV-LINE"]);
    assert_lacks(&stderr, &[OVERLAY, CLUSTER]);
    assert!(fixture.imported().is_empty());
}

#[test]
fn each_of_several_masters_gets_the_cluster_key() {
    let fixture = Fixture::new();
    let third = "happy ansible_host=1.2.3.6 iface=ens1 ip=2001:db8:1::3/64,192.0.2.125/24 gw=2001:db8:1::ffff,192.0.2.254";
    let inventory = fs::read_to_string(fixture.path("inventory.ini")).expect("UTF-8 text");
    let inventory = inventory.replace("[cluster:vars]", &format!("{third}\n[cluster:vars]"));
    let inventory = inventory.replace("master=grumpy", "masters=grumpy,sleepy,happy");
    fs::write(fixture.path("inventory.ini"), inventory).expect("a file");
    let (code, _, stderr) = decode(&fixture.import(&[]));
    assert_eq!(code, Some(0), "{stderr}");
    for node in ["grumpy", "sleepy", "happy"] {
        let path = fixture.path(&format!("out/{node}.toml"));
        let (code, shown, stderr) = decode(&hepto(&["config", "show", text(&path)]));
        assert_eq!(code, Some(0), "{stderr}");
        assert!(shown.contains("cluster_key_file"), "{shown}");
        // The output is itself an equivalent config.
        fs::write(&path, &shown).expect("a file");
        let (code, again, stderr) = decode(&hepto(&["config", "show", text(&path)]));
        assert_eq!((code, again), (Some(0), shown), "{stderr}");
    }
}

#[test]
fn invalid_config_exits_with_78_and_creates_nothing() {
    let fixture = Fixture::new();
    fixture.import(&[]);
    let path = fixture.path("out/grumpy.toml");
    let config = fs::read_to_string(&path).expect("UTF-8 text");
    fs::write(&path, config.replace("mtu = 1400", "mtu = 100\nmut = 1")).expect("a file");
    for command in [
        vec!["config", "check"],
        vec!["config", "check", "--config"],
        vec!["config", "show"],
        vec!["run", "--config"],
    ] {
        let (code, output, stderr) = decode(&hepto(&[&command[..], &[text(&path)]].concat()));
        assert_eq!(
            (code, output.as_str()),
            (Some(78), ""),
            "{command:?}: {stderr}"
        );
        assert!(
            stderr.contains("E-NET-MTU") && stderr.contains("grumpy.toml:11:"),
            "all errors are reported, with their positions: {stderr}"
        );
        assert_contains(&stderr, &["E-CONFIG-KEY", "`mtu`?"]);
    }
    assert_eq!(
        fs::read_dir(fixture.path("srv"))
            .expect("a directory")
            .count(),
        0,
        "nothing was created"
    );
}

#[test]
fn directory_with_foreign_contents_is_rejected() {
    let fixture = Fixture::new();
    fixture.import(&[]);
    let config = fixture.path("out/grumpy.toml");
    let check = || decode(&hepto(&["config", "check", text(&config)]));
    let dir = fixture.path("srv/grumpy");
    fs::create_dir_all(dir.join("lost+found")).expect("a directory");
    assert_eq!(check().0, Some(0), "lost+found is allowed");
    // A leftover of the original hepto.
    fs::create_dir(dir.join("k3s")).expect("a directory");
    let (code, _, stderr) = check();
    assert_eq!(code, Some(78));
    let suggestion = format!("mv {0} {0}.old", text(&dir));
    assert_contains(&stderr, &["E-STORAGE-FOREIGN", &suggestion]);
    fs::write(dir.join("cluster"), "any\n").expect("a file");
    assert_eq!(check().0, Some(0), "the directory now belongs to a node");
}

#[test]
fn config_show_prints_no_secret() {
    let fixture = Fixture::new();
    fixture.import(&[]);
    let path = fixture.path("out/grumpy.toml");
    let (code, output, _) = decode(&hepto(&["config", "show", text(&path)]));
    assert_eq!(code, Some(0));
    assert!(
        output.contains("port = 51820"),
        "defaults are filled in: {output}"
    );
    let (code, json, _) = decode(&hepto(&["config", "show", "--json", text(&path)]));
    assert_eq!(code, Some(0));
    assert_contains(&json, &["\"role\": \"master\"", "\"tunnel_mtu\": 1320"]);
    for shown in [output, json] {
        assert_lacks(&shown, &[OVERLAY, CLUSTER]);
    }
}

#[test]
fn default_config_fails_only_on_its_placeholders() {
    let (code, output, _) = decode(&hepto(&["config", "default"]));
    assert_eq!(code, Some(0));
    let fixture = Fixture::new();
    let path = fixture.path("default.toml");
    fs::write(&path, output).expect("a file");
    let (code, _, stderr) = decode(&hepto(&["config", "check", text(&path)]));
    assert_eq!(code, Some(78));
    let files = ["E-KEY-ABSENT", "E-STORAGE-ABSENT"];
    let others = stderr
        .lines()
        .filter(|line| line.starts_with("error[") && !files.iter().any(|code| line.contains(code)));
    assert_eq!(others.collect::<Vec<_>>(), Vec::<&str>::new());
}

#[test]
fn keys_generate_does_not_overwrite_a_key() {
    let fixture = Fixture::new();
    let path = fixture.path("overlay.key");
    let generate = ["keys", "generate", "overlay", "--out", text(&path)];
    let (code, output, stderr) = decode(&hepto(&generate));
    assert_eq!(
        (code, output.as_str(), stderr.as_str()),
        (Some(0), "", ""),
        "the key is not printed as well"
    );
    assert_eq!(mode(&path), 0o600);
    let key = fs::read_to_string(&path).expect("UTF-8 text");
    assert!(
        key.trim_end().len() == 32
            && key
                .trim_end()
                .bytes()
                .all(|byte| byte.is_ascii_alphanumeric())
    );
    let (code, _, stderr) = decode(&hepto(&generate));
    assert_eq!(code, Some(1));
    assert_contains(&stderr, &["E-KEY-EXISTS"]);
    assert_lacks(&stderr, &[key.trim_end()]);
    assert_eq!(fs::read_to_string(&path).expect("UTF-8 text"), key);
    let (code, printed, _) = decode(&hepto(&["keys", "generate", "cluster"]));
    assert_eq!((code, printed.len()), (Some(0), 33));
}

#[test]
fn imported_agent_key_matches_derive_agent() {
    let fixture = Fixture::new();
    fixture.import(&[]);
    let files = fixture.imported();
    let cluster = files[0].split('.').next().expect("a name");
    let key = fixture.path(&format!("out/{cluster}.cluster.key"));
    let derive = |cluster| {
        let options = ["--cluster", cluster, "--from", text(&key)];
        decode(&hepto(&[&["keys", "derive-agent"][..], &options].concat()))
    };
    let (code, derived, stderr) = derive(cluster);
    assert_eq!(code, Some(0), "{stderr}");
    let imported =
        fs::read_to_string(fixture.path(&format!("out/{cluster}.agent.key"))).expect("UTF-8 text");
    assert_eq!(derived, imported);
    let (code, _, stderr) = derive("Bad Name");
    assert_eq!(code, Some(2), "{stderr}");
}

#[test]
fn wait_fails_immediately_on_a_permanent_error() {
    let wait = ["wait", "--timeout", "5s", "--config", "/nowhere/node.toml"];
    let (code, _, stderr) = decode(&hepto(&wait));
    assert_eq!(code, Some(78), "{stderr}");
}

#[test]
fn closed_stdout_does_not_abort_a_command() {
    let fixture = Fixture::new();
    let with_closed_stdout = |arguments: &[&str]| {
        let (reader, writer) = std::io::pipe().expect("a pipe");
        drop(reader);
        let mut command = Command::new(env!("CARGO_BIN_EXE_hepto-node"));
        let output = command.args(arguments).stdout(writer).output();
        decode(&output.expect("hepto-node runs"))
    };
    let inventory = fixture.path("inventory.ini");
    let out = fixture.path("out");
    let import = ["import-inventory", text(&inventory), "--out", text(&out)];
    let (code, _, stderr) = with_closed_stdout(&import);
    assert_eq!((code, fixture.imported().len()), (Some(0), 5), "{stderr}");
    let config = fixture.path("out/grumpy.toml");
    let uninstall = ["uninstall", "--dry-run", "--config", text(&config)];
    assert_eq!(with_closed_stdout(&uninstall).0, Some(0));
    fs::write(&config, "").expect("a file");
    let (code, _, stderr) = with_closed_stdout(&["preflight", "--config", text(&config)]);
    assert_eq!(code, Some(78), "{stderr}");
}

#[test]
fn key_pasted_in_place_of_its_path_is_never_printed() {
    let fixture = Fixture::new();
    fixture.import(&[]);
    let path = fixture.path("out/grumpy.toml");
    let config = fs::read_to_string(&path).expect("UTF-8 text");
    let file = config.lines().find(|line| line.starts_with("overlay_key"));
    let file = file.expect("the overlay key's file");
    let key = "qL3/J0VdZq1mF5yX0bN7cT2wR9sK4hG6pE8uA1iO3M=";
    for value in [key.to_owned(), format!("\"{key}\""), format!("\"{key}")] {
        let line = format!("overlay_key_file = {value}");
        fs::write(&path, config.replace(file, &line)).expect("a file");
        for command in [
            "config check",
            "config check --json",
            "run",
            "preflight",
            "status",
            "diagnose",
            "uninstall --dry-run",
        ] {
            let mut arguments: Vec<&str> = command.split(' ').collect();
            arguments.extend(["--config", text(&path)]);
            let (_, output, stderr) = decode(&hepto(&arguments));
            let shown = output + &stderr;
            assert!(!shown.is_empty(), "{command} reports the error");
            assert!(!shown.contains(&key[..12]), "{command}: {shown}");
        }
    }
}

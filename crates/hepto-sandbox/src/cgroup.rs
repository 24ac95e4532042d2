//! Locates, creates, enters, kills and removes the node's cgroups.
//!
//! A kubelet assumes that it owns the root of every hierarchy; with a shared root, two of them
//! conflict over `/kubepods`. So the node has a cgroup in each hierarchy, and a cgroup namespace
//! that makes those the roots.
//!
//! On pure cgroup v2, a cgroup that enables controllers for its children may not contain processes.
//! The node's cgroup, the namespace root, therefore keeps its processes in `init`, `k3s` and
//! `exec`. If the host mounts with `nsdelegate`, as systemd does, a process that has unshared can
//! only move down the tree and never leave the namespace root.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use hepto_base::mountinfo::{self, Mount};
use hepto_base::shared_dir;
use serde::{Deserialize, Serialize};

use super::Error;

/// The v2 controllers that kubelet needs or uses, if the kernel has them.
const CONTROLLERS: [&str; 6] = ["cpuset", "cpu", "io", "memory", "hugetlb", "pids"];
/// The cgroup mount point in the sandbox.
const ROOT: &str = "/sys/fs/cgroup";

/// One hierarchy of the host, and the node's cgroup in it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hierarchy {
    /// Directory under /sys/fs/cgroup in the sandbox: `cpu,cpuacct`, `systemd`, `unified`. Empty on
    /// pure v2.
    pub name: String,
    /// The mount options of a v1 hierarchy; `None` for v2.
    pub version1: Option<String>,
    /// The host cgroup under which the node's is created.
    pub base: PathBuf,
    /// The node's cgroup, on the host: `<base>/hepto/<cluster>.<node>`.
    pub directory: PathBuf,
}

impl Hierarchy {
    /// Returns the cgroups from the base down to the node's, inclusive.
    fn path(&self) -> Vec<&Path> {
        let mut path: Vec<_> = self
            .directory
            .ancestors()
            .take_while(|path| path.starts_with(&self.base))
            .collect();
        path.reverse();
        path
    }
}

/// Whether the host is pure v2, so that the node's cgroup needs leaf children.
pub fn unified(hierarchies: &[Hierarchy]) -> bool {
    hierarchies
        .iter()
        .all(|hierarchy| hierarchy.version1.is_none())
}

/// Returns the host's mounted hierarchies, with the cgroup of the node (`<cluster>.<node>`) in
/// each.
///
/// The node's cgroup is below the caller's. On pure v2 it is at the top instead, because the
/// caller's cgroup contains a process and cannot enable controllers, unless that cgroup is a
/// `scope`, which the caller leaves.
///
/// # Errors
/// Fails if /proc cannot be read or no hierarchy is mounted.
pub fn discover(node: &str, scope: bool) -> Result<Vec<Hierarchy>, Error> {
    let read = |path: &str| {
        fs::read_to_string(path).map_err(|error| Error::file("read", Path::new(path), error))
    };
    let found = locate(
        &read("/proc/self/cgroup")?,
        &read("/proc/self/mountinfo")?,
        node,
        scope,
    );
    if found.is_empty() {
        return Err(Error::cgroup(
            "find",
            Path::new(ROOT),
            "no hierarchy is mounted; mount cgroup2 there",
        ));
    }
    Ok(found)
}

/// The pure part of [`discover`], given the text of /proc/self/cgroup (cgroups(7)) and
/// /proc/self/mountinfo (proc_pid_mountinfo(5)).
fn locate(own: &str, mountinfo: &str, node: &str, scope: bool) -> Vec<Hierarchy> {
    let mounts: Vec<Mount<'_>> = mountinfo::parse(mountinfo).collect();
    let v2_only = !mounts.iter().any(|mount| mount.kind == "cgroup");
    let mut found = Vec::new();
    for line in own.lines() {
        let mut fields = line.splitn(3, ':');
        let (Some(_), Some(controllers), Some(path)) =
            (fields.next(), fields.next(), fields.next())
        else {
            continue;
        };
        let Some(mount) = mounts
            .iter()
            .find(|mount| mounts_controllers(mount, controllers))
        else {
            continue;
        };
        let version1 = (!controllers.is_empty()).then(|| match controllers.strip_prefix("name=") {
            Some(_) => format!("none,{controllers}"),
            None => controllers.to_owned(),
        });
        let name = match (&version1, v2_only) {
            (Some(_), _) => controllers.strip_prefix("name=").unwrap_or(controllers),
            (None, false) => "unified",
            (None, true) => "",
        };
        // A mount may expose only a subtree, as in a container without a cgroup namespace.
        let relative = Path::new(path)
            .strip_prefix(&mount.root)
            .unwrap_or(Path::new(""));
        let base = if v2_only && !scope {
            mount.point.clone()
        } else {
            mount.point.join(relative)
        };
        found.push(Hierarchy {
            name: name.into(),
            version1,
            directory: base.join("hepto").join(node),
            base,
        });
    }
    found
}

/// Whether `mount` is the hierarchy of these controllers from /proc/self/cgroup. An empty list
/// means v2.
fn mounts_controllers(mount: &Mount<'_>, controllers: &str) -> bool {
    match controllers {
        "" => mount.kind == "cgroup2",
        _ => {
            mount.kind == "cgroup"
                && controllers
                    .split(',')
                    .all(|name| mount.options.split(',').any(|option| option == name))
        }
    }
}

/// Creates the node's cgroup in every hierarchy.
pub fn create(hierarchies: &[Hierarchy]) -> Result<(), Error> {
    hierarchies.iter().try_for_each(create_one)
}

fn create_one(hierarchy: &Hierarchy) -> Result<(), Error> {
    let failed = |path, error| Error::cgroup("create", path, error);
    // A node that stops removes the `hepto` cgroup if it is empty. So create ours first, which
    // keeps `hepto` in place, and only then configure both.
    shared_dir::create(&hierarchy.directory, 0o755)
        .map_err(|error| failed(&hierarchy.directory, error))?;
    if hierarchy.name.split(',').any(|name| name == "cpuset") {
        let path = hierarchy.path();
        for (parent, directory) in path.iter().zip(&path[1..]) {
            inherit_cpuset(parent, directory).map_err(|error| failed(directory, error))?;
        }
    }
    Ok(())
}

fn ensure_cgroup(directory: &Path) -> io::Result<()> {
    match fs::create_dir(directory) {
        Err(error) if error.kind() != ErrorKind::AlreadyExists => Err(error),
        _ => Ok(()),
    }
}

/// Copies the parent's CPUs and memory nodes: no process can enter a new, empty cpuset.
fn inherit_cpuset(parent: &Path, directory: &Path) -> io::Result<()> {
    for file in ["cpuset.cpus", "cpuset.mems"] {
        if fs::read_to_string(directory.join(file))?.trim().is_empty() {
            fs::write(directory.join(file), fs::read(parent.join(file))?)?;
        }
    }
    Ok(())
}

/// Enables the available [`CONTROLLERS`] for the children of a v2 cgroup.
pub fn enable_controllers(directory: &Path) -> Result<(), Error> {
    let read = |file: &str| fs::read_to_string(directory.join(file)).unwrap_or_default();
    let available = read("cgroup.controllers");
    let enabled = read("cgroup.subtree_control");
    for name in CONTROLLERS {
        let listed = |text: &str| text.split_whitespace().any(|word| word == name);
        if listed(&available) && !listed(&enabled) {
            fs::write(directory.join("cgroup.subtree_control"), format!("+{name}")).map_err(
                |error| {
                    Error::cgroup(
                        "enable controllers in",
                        directory,
                        format!("{name}: {error}"),
                    )
                },
            )?;
        }
    }
    Ok(())
}

/// Moves the calling process into the node's cgroups. Call before unsharing the cgroup namespace.
pub fn enter(hierarchies: &[Hierarchy]) -> Result<(), Error> {
    for hierarchy in hierarchies {
        join(&hierarchy.directory)?;
        if unified(hierarchies) {
            // Only possible now that the scope itself contains no process.
            let path = hierarchy.path();
            let ancestors = path.iter().filter(|path| **path != hierarchy.directory);
            ancestors.copied().try_for_each(enable_controllers)?;
        }
    }
    Ok(())
}

/// Moves the calling process out of the namespace root, where it would prevent enabling
/// controllers. Call after unsharing.
pub fn enter_init_cgroup(hierarchies: &[Hierarchy]) -> Result<(), Error> {
    if unified(hierarchies) {
        hierarchies
            .iter()
            .try_for_each(|hierarchy| join(&hierarchy.directory.join("init")))?;
    }
    Ok(())
}

/// Returns the host paths of the cgroups for a process that enters a running node.
pub fn entry_cgroups(hierarchies: &[Hierarchy]) -> Vec<PathBuf> {
    let dir = if unified(hierarchies) { "exec" } else { "" };
    hierarchies
        .iter()
        .map(|hierarchy| hierarchy.directory.join(dir))
        .collect()
}

/// Moves the calling process into a cgroup, creating it if it is missing.
pub fn join(directory: &Path) -> Result<(), Error> {
    ensure_cgroup(directory)
        .and_then(|()| fs::write(directory.join("cgroup.procs"), "0"))
        .map_err(|error| Error::cgroup("enter", directory, error))
}

/// Creates `k3s` and enables the controllers in the namespace root. Called on pure v2 by init,
/// which starts in `init`.
pub fn set_up_root() -> Result<(), Error> {
    let k3s = Path::new(ROOT).join("k3s");
    ensure_cgroup(&k3s).map_err(|error| Error::cgroup("create", &k3s, error))?;
    enable_controllers(Path::new(ROOT))
}

/// Moves init to a leaf cgroup, so that its next child starts there. Only for pure v2, in the
/// sandbox.
pub fn move_to(name: &str) -> Result<(), Error> {
    join(&Path::new(ROOT).join(name))
}

/// Returns the host PIDs of the processes in a cgroup and its descendants.
pub fn processes(directory: &Path) -> Vec<i32> {
    let mut pids = Vec::new();
    walk(directory, &mut |dir| {
        let text = fs::read_to_string(dir.join("cgroup.procs")).unwrap_or_default();
        pids.extend(
            text.lines()
                .filter_map(|line| line.parse::<i32>().ok())
                .filter(|pid| *pid > 0),
        );
    });
    pids.sort_unstable();
    pids.dedup();
    pids
}

/// Returns the pod processes: those under any `kubepods…` directory of the node's cgroups.
pub fn pod_processes(directories: &[PathBuf]) -> Vec<i32> {
    let mut roots = Vec::new();
    for directory in directories {
        walk(directory, &mut |dir| {
            if dir
                .file_name()
                .is_some_and(|name| name.to_string_lossy().starts_with("kubepods"))
            {
                roots.push(dir.to_owned());
            }
        });
    }
    let mut pids: Vec<i32> = roots.iter().flat_map(|root| processes(root)).collect();
    pids.sort_unstable();
    pids.dedup();
    pids
}

/// Visits a cgroup and its descendants, children first. Ignores cgroups that vanish meanwhile.
fn walk(directory: &Path, visit: &mut dyn FnMut(&Path)) {
    children(directory).for_each(|child| walk(&child, visit));
    visit(directory);
}

/// Returns the direct children of a cgroup.
pub fn children(directory: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    let children = entries.filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()));
    children.map(|entry| entry.path())
}

/// Kills the processes in a cgroup and its descendants once, and returns how many there were.
///
/// Uses `cgroup.kill` (Linux 5.14), or else freezes the cgroup so that no fork escapes. On v1 the
/// freezer is a separate hierarchy, and each hierarchy gets its own call.
pub fn kill(directory: &Path) -> usize {
    let pids = processes(directory);
    if pids.is_empty() || fs::write(directory.join("cgroup.kill"), "1").is_ok() {
        return pids.len();
    }
    let freeze = |version1: &str, version2: &str| {
        let _ = fs::write(directory.join("freezer.state"), version1);
        let _ = fs::write(directory.join("cgroup.freeze"), version2);
    };
    freeze("FROZEN", "1");
    for pid in processes(directory)
        .into_iter()
        .filter_map(rustix::process::Pid::from_raw)
    {
        // The process may have exited already.
        let _ = rustix::process::kill_process(pid, rustix::process::Signal::KILL);
    }
    freeze("THAWED", "0");
    pids.len()
}

/// Kills the processes of every frozen cgroup at or below `directory`, without letting them run.
///
/// A frozen process handles no SIGTERM. On v1 it does not exit after SIGKILL either, until its
/// cgroup is thawed.
pub fn kill_frozen(directory: &Path) {
    walk(directory, &mut |dir| {
        let is_set =
            |file: &str| fs::read(dir.join(file)).is_ok_and(|content| content.starts_with(b"1"));
        if is_set("freezer.self_freezing") || is_set("cgroup.freeze") {
            kill(dir);
        }
    });
}

/// Removes a cgroup with its descendants, and the parent `hepto` if that is empty.
pub fn remove(directory: &Path) -> io::Result<()> {
    let mut result = Ok(());
    walk(directory, &mut |dir| match fs::remove_dir(dir) {
        Err(error) if error.kind() != ErrorKind::NotFound => result = Err(error),
        _ => {}
    });
    if let Some(parent) = directory
        .parent()
        .filter(|parent| parent.ends_with("hepto"))
    {
        // Other nodes on this host may still use it.
        let _ = fs::remove_dir(parent);
    }
    result
}

#[cfg(test)]
mod tests {
    use super::*;

    const HYBRID: &str = "31 23 0:28 / /sys/fs/cgroup rw - tmpfs tmpfs rw,mode=755\n\
        32 31 0:29 / /sys/fs/cgroup/cpu,cpuacct rw,relatime shared:5 - cgroup cgroup rw,cpu,cpuacct\n\
        35 31 0:32 / /sys/fs/cgroup/memory rw,relatime - cgroup cgroup rw,memory\n\
        40 31 0:37 / /sys/fs/cgroup/systemd rw,relatime - cgroup cgroup rw,xattr,name=systemd\n\
        41 31 0:38 / /sys/fs/cgroup/unified rw,relatime - cgroup2 cgroup2 rw\n";

    #[test]
    fn hybrid_host_nests_node_under_callers_cgroups() {
        let own = "9:name=systemd:/\n4:memory:/jobs/one\n2:cpuacct,cpu:/\n3:cpuset:/\n0::/\n";
        let found = locate(own, HYBRID, "acides.grumpy", false);
        let summary: Vec<_> = found
            .iter()
            .map(|one| {
                (
                    one.name.as_str(),
                    one.version1.as_deref(),
                    one.directory.to_str().unwrap(),
                )
            })
            .collect();
        assert_eq!(
            summary,
            [
                (
                    "systemd",
                    Some("none,name=systemd"),
                    "/sys/fs/cgroup/systemd/hepto/acides.grumpy"
                ),
                (
                    "memory",
                    Some("memory"),
                    "/sys/fs/cgroup/memory/jobs/one/hepto/acides.grumpy"
                ),
                (
                    "cpuacct,cpu",
                    Some("cpuacct,cpu"),
                    "/sys/fs/cgroup/cpu,cpuacct/hepto/acides.grumpy"
                ),
                (
                    "unified",
                    None,
                    "/sys/fs/cgroup/unified/hepto/acides.grumpy"
                ),
            ]
        );
        assert!(!unified(&found));
    }

    #[test]
    fn v2_only_host_uses_root_or_scope() {
        let mountinfo =
            "30 23 0:26 / /sys/fs/cgroup rw,nosuid shared:9 - cgroup2 cgroup2 rw,nsdelegate\n";
        let own = "0::/hepto.slice/hepto-acides.grumpy-pods.scope\n";
        let top = locate(own, mountinfo, "acides.grumpy", false);
        assert_eq!(
            top[0].directory,
            Path::new("/sys/fs/cgroup/hepto/acides.grumpy")
        );
        let scope = locate(own, mountinfo, "acides.grumpy", true);
        assert_eq!(
            scope[0].directory,
            Path::new(
                "/sys/fs/cgroup/hepto.slice/hepto-acides.grumpy-pods.scope/hepto/acides.grumpy"
            )
        );
        assert!(unified(&scope));
    }

    #[test]
    fn mount_root_is_stripped_from_cgroup_path() {
        let mountinfo =
            "32 31 0:29 /docker/abc /sys/fs/cgroup/memory rw - cgroup cgroup rw,memory\n";
        let found = locate("4:memory:/docker/abc/inner\n", mountinfo, "a.b", false);
        assert_eq!(
            found[0].directory,
            Path::new("/sys/fs/cgroup/memory/inner/hepto/a.b")
        );
    }

    /// Returns the host's hierarchies, with a base that no other test uses.
    fn private_hierarchies(node: &str) -> Vec<Hierarchy> {
        let mut hierarchies = discover(node, false).unwrap();
        for hierarchy in &mut hierarchies {
            let private = hierarchy.base.join(format!("test-{}", std::process::id()));
            hierarchy.directory = private.join("hepto").join(node);
        }
        hierarchies
    }

    fn create_and_remove(hierarchy: &Hierarchy) -> Result<(), String> {
        let created = create(std::slice::from_ref(hierarchy));
        let empty = ["cpuset.cpus", "cpuset.mems"].into_iter().find(|file| {
            let content = fs::read_to_string(hierarchy.directory.join(file));
            hierarchy.version1.is_some() && content.is_ok_and(|content| content.trim().is_empty())
        });
        remove(&hierarchy.directory).map_err(|error| error.to_string())?;
        created.map_err(|error| error.to_string())?;
        empty.map_or(Ok(()), |file| Err(format!("{file} is empty")))
    }

    #[test]
    fn as_root_nodes_create_and_remove_cgroups_concurrently() {
        // One hierarchy is enough, and a v1 cpuset takes the most steps.
        let hierarchy = |node| {
            let all = private_hierarchies(node).into_iter();
            all.max_by_key(|hierarchy| hierarchy.name == "cpuset")
                .unwrap()
        };
        let nodes = ["a.one", "a.two"].map(hierarchy);
        // A round has too few removals for either thread to run out of attempts.
        let run_round = |_| {
            std::thread::scope(|scope| {
                let threads = nodes.each_ref().map(|node| {
                    scope.spawn(move || (0..40).try_for_each(|_| create_and_remove(node)))
                });
                threads
                    .into_iter()
                    .try_for_each(|thread| thread.join().unwrap())
            })
        };
        let result = (0..50).try_for_each(run_round);
        fs::remove_dir(nodes[0].directory.ancestors().nth(2).unwrap()).unwrap();
        assert_eq!(result, Ok(()));
    }
}

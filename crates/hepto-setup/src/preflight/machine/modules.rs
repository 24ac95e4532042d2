//! Checks that the kernel modules of the pod network are installed, without loading them.

use hepto_diagnostic::diagnostic;

use super::{CheckResult, Host};

/// What flannel, the CNI plugins and kube-proxy use. One module of each entry is enough.
const REQUIRED: [&[&str]; 12] = [
    &["bridge"],
    &["br_netfilter"],
    &["veth"],
    &["nft_compat", "ip_tables"],
    &["xt_addrtype"],
    &["xt_comment"],
    &["xt_conntrack"],
    &["xt_mark"],
    // Renamed in Linux 5.2.
    &["xt_MASQUERADE", "ipt_MASQUERADE"],
    &["xt_multiport"],
    &["xt_nat"],
    &["xt_statistic"],
];

impl Host {
    /// Returns `None` without a module index, as in a container or with a monolithic kernel:
    /// `/sys/module` lists only some of the built-in modules.
    pub(super) fn modules(&self) -> Option<CheckResult> {
        let check = "machine.modules";
        let release = self.read("/proc/sys/kernel/osrelease")?;
        let directory = format!("/lib/modules/{release}");
        let built_in = self.read(&format!("{directory}/modules.builtin"))?;
        let loadable = self.read(&format!("{directory}/modules.dep"))?;
        let is_available = |name: &&str| {
            self.path("/sys/module").join(name).exists()
                || find(&built_in, name).is_some()
                || find(&loadable, name)
                    .is_some_and(|file| self.path(&directory).join(file).exists())
        };
        let missing: Vec<&str> = REQUIRED
            .iter()
            .filter(|names| !names.iter().any(is_available))
            .map(|names| names[0])
            .collect();
        if missing.is_empty() {
            return Some(CheckResult::ok(
                check,
                "the kernel modules of the pod network are installed",
            ));
        }
        let modules = missing.join(", ");
        let diagnostic = match release.contains(".el") || release.contains(".fc") {
            true => diagnostic!(E_PREFLIGHT_MODULES::red_hat, release, modules),
            false => diagnostic!(E_PREFLIGHT_MODULES::other, release, modules),
        };
        Some(CheckResult::failed(check, diagnostic))
    }
}

/// Returns the path of a module, which may be compressed, from an index (modules.dep(5)).
fn find<'a>(index: &'a str, name: &str) -> Option<&'a str> {
    let file_name = format!("/{name}.ko");
    let mut paths = index.lines().filter_map(|line| line.split(':').next());
    paths.find(|path| path.contains(&file_name))
}

#[cfg(test)]
mod tests {
    use hepto_diagnostic::Code;

    use super::super::tests::host;
    use super::*;

    const ROCKY: &str = "6.12.0-55.el10_0.x86_64";

    /// Checks a kernel whose index lists br_netfilter and xt_conntrack, with the rest built in.
    fn check(release: &str, files: &[&str]) -> CheckResult {
        let built_in: Vec<String> = REQUIRED
            .iter()
            .filter_map(|names| names.last())
            .filter(|name| !["br_netfilter", "xt_conntrack"].contains(name))
            .map(|name| format!("net/{name}.ko"))
            .collect();
        let built_in = built_in.join("\n");
        let built_in_path = format!("/lib/modules/{release}/modules.builtin");
        let index_path = format!("/lib/modules/{release}/modules.dep");
        let index = "net/br_netfilter.ko.xz: net/llc.ko.xz\nnet/xt_conntrack.ko.xz:";
        let mut all = vec![
            ("/proc/sys/kernel/osrelease", release),
            (built_in_path.as_str(), built_in.as_str()),
            (index_path.as_str(), index),
        ];
        all.extend(files.iter().map(|path| (*path, "")));
        let (_root, host) = host(&all);
        host.modules().expect("a result")
    }

    #[test]
    fn missing_modules_name_the_package_of_the_running_kernel() {
        for (release, package) in [
            (ROCKY, "kernel-modules-extra"),
            ("5.15.0-1-raspi", "linux-modules-extra"),
        ] {
            let result = check(release, &[]);
            let diagnostic = result.diagnostic().expect("an error");
            assert_eq!(diagnostic.code(), Code::E_PREFLIGHT_MODULES);
            assert!(
                diagnostic
                    .message()
                    .ends_with(": br_netfilter, xt_conntrack")
            );
            assert!(
                diagnostic
                    .fix_or_default()
                    .contains(&format!("{package}-{release}"))
            );
        }
    }

    #[test]
    fn loaded_and_installed_modules_pass() {
        let installed = format!("/lib/modules/{ROCKY}/net/br_netfilter.ko.xz");
        let result = check(ROCKY, &[&installed, "/sys/module/xt_conntrack/refcnt"]);
        assert_eq!(result.code(), None);
    }

    #[test]
    fn kernel_without_an_index_is_not_checked() {
        let (_root, host) = host(&[("/proc/sys/kernel/osrelease", ROCKY)]);
        assert!(host.modules().is_none());
    }
}

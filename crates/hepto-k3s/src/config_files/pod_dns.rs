//! The resolv.conf that the kubelet passes to pods.

/// Removes the search domains from the node's resolv.conf.
///
/// The kubelet appends them to the cluster's, and sets `ndots:5`. A pod would query
/// `example.org.home.test` before `example.org`, and a wildcard record there would match every public
/// name. They are also specific to one home, while CoreDNS may run in another.
pub fn without_search_domains(resolv_conf: &str) -> String {
    let is_kept =
        |line: &&str| !matches!(line.split_whitespace().next(), Some("search" | "domain"));
    resolv_conf.split_inclusive('\n').filter(is_kept).collect()
}

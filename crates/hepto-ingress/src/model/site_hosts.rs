//! The annotation that lists the sites' host names. A standby requests them before a takeover.

use k8s_openapi::api::core::v1::Node;
use kube::ResourceExt;

use super::object_names::HOSTS_ANNOTATION;

/// A partial list would let a few broken sites keep the name from all others.
const MAX_HOSTS: usize = 64;

/// Returns the annotation's value; `None` if there are no hosts or too many.
pub(crate) fn encode<'a>(hosts: impl IntoIterator<Item = &'a str>) -> Option<String> {
    let example = |host: &str| host.replace('*', "www");
    let hosts: Vec<String> = hosts.into_iter().map(example).collect();
    (1..=MAX_HOSTS)
        .contains(&hosts.len())
        .then(|| hosts.join(","))
}

pub(crate) fn decode(node: &Node) -> Vec<String> {
    let hosts = node.annotations().get(HOSTS_ANNOTATION).into_iter();
    let hosts = hosts.flat_map(|list| list.split(','));
    hosts.map(str::to_owned).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn list_is_complete_or_absent() {
        assert_eq!(encode(["*.a.org", "b.org"]).unwrap(), "www.a.org,b.org");
        assert!(encode(["a.org"; MAX_HOSTS]).is_some());
        assert_eq!(encode(["a.org"; MAX_HOSTS + 1]), None);
        assert_eq!(encode([]), None);
    }
}

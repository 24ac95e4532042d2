//! Resolves configured host names without applying search domains.
//!
//! A resolver that cannot find a name retries it under the host's search domains (resolv.conf(5)).
//! If one of those has a wildcard record, as with some home routers and ISPs, a deleted name would
//! resolve to an unrelated host.

use std::borrow::Cow;
use std::fs;
use std::net::IpAddr;

/// Static host table; see hosts(5).
const HOSTS_PATH: &str = "/etc/hosts";

/// Returns the name to pass to the resolver. A name that contains a dot is treated as fully
/// qualified and gets a trailing dot (RFC 1034 §3.1). A single label is local to the home and may
/// need a search domain.
pub fn absolute(host: &str) -> Cow<'_, str> {
    let needs_dot = host.contains('.') && !host.ends_with('.') && host.parse::<IpAddr>().is_err();
    // Names in the hosts file have no trailing dot and would not match with one.
    if needs_dot && !hosts_file_contains(&fs::read_to_string(HOSTS_PATH).unwrap_or_default(), host)
    {
        Cow::Owned(format!("{host}."))
    } else {
        Cow::Borrowed(host)
    }
}

fn hosts_file_contains(hosts: &str, name: &str) -> bool {
    let has_name = |line: &str| {
        let line = line.split('#').next().unwrap_or_default();
        let mut names = line.split_whitespace().skip(1);
        names.any(|known| known.eq_ignore_ascii_case(name))
    };
    hosts.lines().any(has_name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_qualified_names_get_trailing_dot() {
        assert_eq!(absolute("sleepy.example.org"), "sleepy.example.org.");
        for unchanged in ["sleepy.example.org.", "sleepy", "192.0.2.1", "2001:db8::1"] {
            assert_eq!(absolute(unchanged), unchanged);
        }
    }

    #[test]
    fn hosts_file_lookup_ignores_case_and_comments() {
        let hosts = "127.0.0.1 localhost\n\
                     192.0.2.7\tSleepy.example.org  sleepy # and grumpy.example.org\n\
                     # 192.0.2.8 dopey.example.org\n";
        for known in ["localhost", "sleepy.example.org", "sleepy"] {
            assert!(hosts_file_contains(hosts, known), "{known}");
        }
        for unknown in [
            "192.0.2.7",
            "grumpy.example.org",
            "dopey.example.org",
            "example.org",
        ] {
            assert!(!hosts_file_contains(hosts, unknown), "{unknown}");
        }
    }
}

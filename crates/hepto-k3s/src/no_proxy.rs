//! The `NO_PROXY` list in k3s's environment.

const PROXY_VARIABLES: [&str; 4] = ["HTTP_PROXY", "HTTPS_PROXY", "http_proxy", "https_proxy"];
/// Go reads either spelling, but other programs that k3s starts may read only one.
const NO_PROXY_VARIABLES: [&str; 2] = ["NO_PROXY", "no_proxy"];

/// Returns `base` (PATH, HOME and the host's proxy variables), with the cluster's `own` names and
/// prefixes excluded from the proxy.
pub fn with_exclusions(base: Vec<(String, String)>, own: &[String]) -> Vec<(String, String)> {
    let (inherited, mut environment): (Vec<_>, Vec<_>) = base
        .into_iter()
        .partition(|(name, _)| NO_PROXY_VARIABLES.contains(&name.as_str()));
    let mut set = environment.iter().filter(|(_, value)| !value.is_empty());
    if !set.any(|(name, _)| PROXY_VARIABLES.contains(&name.as_str())) {
        return environment;
    }
    let inherited = inherited
        .iter()
        .flat_map(|(_, value)| value.split(',').map(str::trim));
    let mut exceptions = Vec::new();
    for exception in inherited.chain(own.iter().map(String::as_str)) {
        if !exception.is_empty() && !exceptions.contains(&exception) {
            exceptions.push(exception);
        }
    }
    environment.extend(NO_PROXY_VARIABLES.map(|name| (name.to_owned(), exceptions.join(","))));
    environment
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pairs(pairs: &[(&str, &str)]) -> Vec<(String, String)> {
        pairs
            .iter()
            .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()))
            .collect()
    }

    #[test]
    fn cluster_bypasses_proxy() {
        let base = pairs(&[
            ("PATH", "/bin"),
            ("https_proxy", "http://p:3128"),
            ("no_proxy", "a, b"),
            ("NO_PROXY", "b"),
        ]);
        let own = ["grumpy".to_owned(), "10.42.0.0/16".to_owned()];
        let environment = with_exclusions(base, &own);
        let exceptions = "a,b,grumpy,10.42.0.0/16";
        let expected = [
            ("PATH", "/bin"),
            ("https_proxy", "http://p:3128"),
            ("NO_PROXY", exceptions),
            ("no_proxy", exceptions),
        ];
        assert_eq!(environment, pairs(&expected));
    }

    #[test]
    fn no_proxy_is_dropped_without_proxy() {
        let base = pairs(&[("PATH", "/bin"), ("NO_PROXY", "a"), ("HTTP_PROXY", "")]);
        assert_eq!(
            with_exclusions(base, &["grumpy".to_owned()]),
            pairs(&[("PATH", "/bin"), ("HTTP_PROXY", "")])
        );
    }
}

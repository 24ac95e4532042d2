//! The test runner's config names only tests that exist.

use crate::documents::{files, read, root};

/// A renamed test would leave `make test` unnoticed.
#[test]
fn whole_node_tests_of_the_first_tier_exist() {
    let config = read(&root().join(".config/nextest.toml"));
    let filters = config.split("test(=").skip(1);
    let names: Vec<&str> = filters.filter_map(|rest| rest.split(')').next()).collect();
    assert!(names.len() > 15, "{names:?}");
    let sources = ["tests/e2e", "tests/k3s"].map(|path| files(&root().join(path), "rs"));
    for name in names {
        let (module, function) = name.rsplit_once("::").expect("a path");
        let file = format!("{}.rs", module.replace("::", "/"));
        let definition = format!("#[test]\nfn {function}()");
        let mut candidates = sources
            .iter()
            .flatten()
            .filter(|path| path.ends_with(&file));
        let exists = candidates.any(|path| read(path).contains(&definition));
        assert!(exists, "update {name} in .config/nextest.toml");
    }
}

//! A node that cannot start pods.

use super::*;

#[test]
fn workloads_that_fail_for_the_same_cause_are_not_sent() {
    for mut cluster in clusters(&[3]) {
        let cause = text!(pod_sandbox_plugin, plugin = "flannel");
        let pods = diagnostic!(W_K3S_PODS::plugin, cause, error = "no plugin");
        cluster.machines[VENUS].problems = vec![Problem::from(&pods)];
        cluster.expect(60, &["venus", &cause.to_string(), "W-K3S-PODS"]);
        let unavailable = |cause| {
            vec![Problem::from(&diagnostic!(
                W_WORKLOAD_UNAVAILABLE,
                kind = "Deployment",
                namespace = "blog",
                name = "web",
                state = text!(workload_lacks_pods, ready = 0, wanted = 1),
                cause
            ))]
        };
        cluster.machines[MARS].problems = unavailable(cause);
        cluster.expect(120, &[]);
        cluster.machines[MARS].problems = unavailable(text!(cause_no_pod));
        cluster.expect(60, &["blog/web"]);
    }
}

//! A node that cannot start pods.

use super::*;

#[test]
fn workloads_that_fail_for_the_same_cause_are_not_sent() {
    for mut cluster in clusters(&[3]) {
        let cause = "the CNI plugin flannel is missing";
        let what = format!("new pods cannot start on this node: {cause}");
        cluster.machines[VENUS].problems = vec![problem(Code::W_K3S_PODS, &what)];
        cluster.expect(60, &["venus", cause, "do this"]);
        let unavailable = |cause| {
            let what = format!("the Deployment blog/web has 0 of 1 pods ready: {cause}");
            vec![problem(Code::W_WORKLOAD_UNAVAILABLE, &what)]
        };
        cluster.machines[MARS].problems = unavailable(cause);
        cluster.expect(120, &[]);
        cluster.machines[MARS].problems = unavailable("no node can take its pod");
        cluster.expect(60, &["blog/web"]);
    }
}

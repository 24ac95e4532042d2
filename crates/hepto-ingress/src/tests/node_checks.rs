//! The nodes' own checks in the report of `ingress enable`.

use super::*;

async fn report_controller_down(node: &TestNode) {
    let problem = diagnostic!(W_INGRESS_CONTROLLER::not_running, port = 80);
    let status = NodeStatus {
        problems: vec![(&problem).into()],
        ..NodeStatus::default()
    };
    set(&node.context.state, |state| &mut state.status, Some(status));
    pass(10).await;
}

/// Returns the number of problems that the nodes report, and the last step that it waited for.
async fn problems_after_checks(cluster: &Cluster) -> (usize, Option<Pending>) {
    let mut last_step = None;
    let mut on_wait = |step: &Pending| last_step = Some(step.clone());
    let admin = admin(cluster, "mars");
    let overview = admin
        .overview_after_checks(TIMEOUT, &mut on_wait)
        .await
        .unwrap();
    let counts = overview.nodes.iter().map(|node| node.status.problems.len());
    (counts.sum(), last_step)
}

#[tokio::test(start_paused = true)]
async fn check_from_before_the_controller_started_is_not_reported() {
    let (cluster, [mars, _ceres, _pluto]) = start_with_ingress().await;
    report_controller_down(&mars).await;
    let next_check = async {
        pass(10).await;
        publish(&mars, "", Unchecked);
    };
    let (result, ()) = tokio::join!(problems_after_checks(&cluster), next_check);
    assert_eq!(result, (0, Some(Pending::NodeCheck("mars".into()))));
}

#[tokio::test(start_paused = true)]
async fn controller_that_stays_down_is_reported() {
    let (cluster, [mars, _ceres, _pluto]) = start_with_ingress().await;
    report_controller_down(&mars).await;
    let result = problems_after_checks(&cluster).await;
    assert_eq!(result, (1, Some(Pending::NodeCheck("mars".into()))));
}

#[tokio::test(start_paused = true)]
async fn working_or_unapproved_nodes_cause_no_wait() {
    let (cluster, [_mars, ceres, _pluto]) = start_with_ingress().await;
    assert_eq!(problems_after_checks(&cluster).await, (0, None));
    report_controller_down(&ceres).await;
    assert_eq!(problems_after_checks(&cluster).await, (1, None));
}

#[tokio::test(start_paused = true)]
async fn wait_for_checks_ends_at_the_timeout() {
    let (cluster, [mars, _ceres, _pluto]) = start_with_ingress().await;
    report_controller_down(&mars).await;
    let started = tokio::time::Instant::now();
    let admin = admin(&cluster, "mars");
    let timeout = Duration::from_secs(5);
    admin
        .overview_after_checks(timeout, &mut |_| {})
        .await
        .unwrap();
    assert_eq!(started.elapsed().as_secs(), 5);
}

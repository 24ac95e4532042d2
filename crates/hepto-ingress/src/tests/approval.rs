//! An agent gets Traefik and the DNS token only after an administrator has approved it.

use super::*;
use crate::commands::ApprovalChange;

async fn change(cluster: &Cluster, names: Option<&[String]>) -> Result<ApprovalChange, Diagnostic> {
    admin(cluster, "mars").approval_change(names).await
}

/// Stores `change`, and waits for the leader.
async fn apply(cluster: &Cluster, change: &ApprovalChange) {
    update(cluster, |stored| change.apply(&mut stored.approved_nodes)).await;
    pass(10).await;
}

/// Asserts that exactly these nodes have the approved label, and may read the Secret.
#[track_caller]
fn assert_privileged(cluster: &Cluster, expected: &[&str]) {
    let mut labeled = vec!["ceres", "mars", "pluto"];
    labeled.retain(|node| !label(cluster, node, APPROVED_LABEL).is_null());
    assert_eq!(labeled, expected);
    let users = expected.iter().map(|node| format!("system:node:{node}"));
    assert_eq!(readers(cluster), users.collect::<Vec<_>>());
}

#[tokio::test(start_paused = true)]
async fn later_opt_in_needs_approval_except_on_a_master() {
    let (cluster, [mars, _ceres, pluto]) = start();
    enable(&cluster, "token").await.unwrap();
    let selector = json!({ "node-restriction.kubernetes.io/hepto-ingress": "true" });
    assert_eq!(traefik_values(&cluster)["nodeSelector"], selector);

    publish(&mars, "192.0.2.1", Reachable);
    publish_as(DnsRole::Active, &pluto, "192.0.2.2", Reachable);
    pass(600).await;
    assert_privileged(&cluster, &["mars"]);
    assert_eq!((token(&mars), token(&pluto)), (Some("token".into()), None));
    let [own, unapproved] = ["mars", "pluto"].map(|node| hairpin::service(&cluster, node));
    assert!(addresses(&cluster, &unapproved).is_null());
    for (service, mode) in [("hepto-traefik", "Proxy"), (&own, "VIP")] {
        let expected = json!([{ "ip": "192.0.2.1", "ipMode": mode }]);
        assert_eq!(addresses(&cluster, service), expected);
    }

    assert_eq!(change(&cluster, None).await.unwrap().added(), ["pluto"]);
    assert_eq!(enable(&cluster, "token").await, Ok(true));
    pass(10).await;
    assert_privileged(&cluster, &["mars", "pluto"]);
    assert_eq!(token(&pluto).unwrap(), "token");
    assert!(change(&cluster, None).await.unwrap().added().is_empty());

    disable(&cluster).await.unwrap();
    pass(10).await;
    assert!(label(&cluster, "pluto", APPROVED_LABEL).is_null());
}

#[tokio::test(start_paused = true)]
async fn explicit_list_withdraws_approvals_and_rejects_unknown_names() {
    let (cluster, [_mars, ceres, pluto]) = start();
    opt_in(&[&pluto]).await;
    enable(&cluster, "token").await.unwrap();
    pass(10).await;
    assert_privileged(&cluster, &["pluto"]);
    let error = diagnostic!(E_INGRESS_OPTION::node, node = "venus");
    assert_eq!(change(&cluster, Some(&["venus".into()])).await, Err(error));

    let only_ceres = change(&cluster, Some(&["ceres".into()])).await.unwrap();
    apply(&cluster, &only_ceres).await;
    // The owner of ceres has not opted in yet.
    assert_privileged(&cluster, &[]);
    assert_eq!(report(&pluto).setup, Delivery::Disabled);
    opt_in(&[&ceres]).await;
    assert_privileged(&cluster, &["ceres"]);
}

#[tokio::test(start_paused = true)]
async fn opt_in_during_the_confirmation_is_not_approved() {
    let (cluster, [_mars, ceres, pluto]) = start();
    enable(&cluster, "token").await.unwrap();
    opt_in(&[&pluto]).await;
    let confirmed = change(&cluster, None).await.unwrap();
    opt_in(&[&ceres]).await;
    apply(&cluster, &confirmed).await;
    assert_privileged(&cluster, &["pluto"]);
}

#[tokio::test(start_paused = true)]
async fn approval_does_not_pass_to_a_later_node_of_the_same_name() {
    let (cluster, [_mars, _ceres, pluto]) = start();
    opt_in(&[&pluto]).await;
    enable(&cluster, "token").await.unwrap();
    pass(10).await;
    assert_privileged(&cluster, &["pluto"]);
    cluster.delete("nodes/pluto");
    let metadata = json!({ "labels": { NODE_LABEL: "true" } });
    cluster.put("nodes/pluto", json!({ "metadata": metadata }));
    pass(10).await;
    assert_privileged(&cluster, &[]);
    let overview = overview(&cluster).await;
    assert!(overview.approved_agents.is_empty());
    assert_eq!(change(&cluster, None).await.unwrap().added(), ["pluto"]);
}

#[tokio::test(start_paused = true)]
async fn label_without_approval_is_removed() {
    let (cluster, _nodes) = start();
    enable(&cluster, "token").await.unwrap();
    set_label(&cluster, "ceres", APPROVED_LABEL, "true");
    pass(10).await;
    assert_privileged(&cluster, &[]);
}

//! Two administrators at once. The second starts at every point of the first one's run.

use super::*;

/// Returns the moments at which the second command starts, or every tenth with `HEPTO_SIM_SEED`.
fn offsets() -> impl Iterator<Item = u64> {
    match std::env::var("HEPTO_SIM_SEED").map(|text| text.parse::<u64>().unwrap()) {
        Ok(seed) => (seed % 10..50).step_by(10),
        Err(_) => (0..50).step_by(1),
    }
}

#[tokio::test(start_paused = true)]
async fn equal_concurrent_enables_both_succeed() {
    check_that_the_last_write_wins(Some("a")).await;
}

#[tokio::test(start_paused = true)]
async fn different_concurrent_enables_leave_the_objects_matching_the_last_write() {
    check_that_the_last_write_wins(Some("bb")).await;
}

#[tokio::test(start_paused = true)]
async fn concurrent_enable_and_disable_leave_the_objects_matching_the_last_write() {
    check_that_the_last_write_wins(None).await;
}

/// At each moment of an `enable`, starts another with the token `second`, or else a `disable`.
async fn check_that_the_last_write_wins(second: Option<&str>) {
    for offset in offsets() {
        let cluster = start();
        cluster.inject(api("mars"), Fault::Delay(Duration::from_millis(10)));
        cluster.inject(api("venus"), Fault::Delay(Duration::from_millis(1)));
        let other = async {
            tokio::time::sleep(Duration::from_millis(offset * 10 + 5)).await;
            match second {
                Some(token) => enable_on(&cluster, "venus", token).await,
                None => admin(&cluster, "venus").disable(TIMEOUT, &mut |_| {}).await,
            }
        };
        let results = tokio::join!(enable(&cluster, "a"), other);
        let context = format!("{offset} {second:?} {results:?}");
        let errors: Vec<_> = [results.0, results.1]
            .into_iter()
            .filter_map(Result::err)
            .collect();
        let concurrent = diagnostic!(E_INGRESS_COMMAND::concurrent);
        assert!(errors.iter().all(|error| *error == concurrent), "{context}");
        assert!(
            errors.len() <= usize::from(second != Some("a")),
            "{context}"
        );
        let overview = overview(&cluster).await;
        let route = cluster.get("ingresses/hepto-ingress-check");
        let path = &route["spec"]["rules"][0]["http"]["paths"][0]["path"];
        let expected = overview
            .settings
            .map(|stored| (stored.check_path(), stored.chart_repo.unwrap()));
        let (expected_path, repo) = expected.unzip();
        assert_eq!(*path, json!(expected_path), "{context}");
        assert_eq!(
            cluster.get(TRAEFIK)["spec"]["repo"],
            json!(repo),
            "{context}"
        );
    }
}

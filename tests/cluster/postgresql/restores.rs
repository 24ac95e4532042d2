//! The database comes back from its backups.

use std::time::{Duration, Instant, SystemTime};

use anyhow::{Result, ensure};
use hepto_tests::{guide, parameter};

use super::database::{Database, forget_commits_after, now};
use crate::check::{eventually, seconds, seconds_since};

const OPERATOR_DELAY: Duration = Duration::from_secs(25);
const SCALE_OPERATOR: &str =
    "scale --namespace cnpg-system deployment cnpg-controller-manager --replicas";

pub fn listed(database: &mut Database<'_>) -> Result<String> {
    database.back_up()?;
    let text = database.try_run("volume list database")?.require(0, &[])?;
    ensure!(
        text.matches("another instance takes over").count() == 3,
        "{text}"
    );
    ensure!(
        !text.contains("cannot recover") && !text.contains("W-VOLUME-RECOVERY"),
        "{text}"
    );
    eventually(|| {
        let text = database.try_run("cluster status --json")?.text;
        ensure!(text.contains("continues on its other instances"), "{text}");
        Ok("for each of three instances".into())
    })
}

pub fn rehearsed(database: &mut Database<'_>) -> Result<String> {
    database.script("sql 'INSERT INTO rows VALUES (42)'")?;
    database.back_up()?;
    let text = database
        .try_run("volume rehearse database --keep")?
        .require(0, &["rehearsal passed"])?;
    ensure!(!text.contains("Not copied: Cluster"), "{text}");
    let copy = "kubectl --namespace $(hepto-node kubectl get namespaces --output name | grep -oP '/\\K.*rehearsal.*')";
    let query = "exec db -- psql --host /tmp --dbname app --command 'SELECT id FROM rows'";
    database
        .try_run(&format!("{copy} {query}"))?
        .require(0, &[" 42"])?;
    database
        .try_run(&copy.replace("--namespace", "delete namespace"))?
        .require(0, &[])?;
    Ok("the copy has the row".into())
}

pub fn dropped_table(database: &mut Database<'_>) -> Result<String> {
    let mut times = Vec::new();
    for _ in 0..parameter("restores", 5_u32) {
        let (before_backup, after_backup) = database.under_writes(|| {
            let before_backup = now();
            database.back_up()?;
            let after_backup = humantime::format_rfc3339_seconds(SystemTime::now());
            database.script("switch_over")?;
            eventually(|| database.script("sql 'DROP TABLE IF EXISTS rows'"))?;
            Ok((before_backup, after_backup))
        })?;
        forget_commits_after(before_backup)?;
        let start = Instant::now();
        let command =
            guide::block("apps/postgresql.md#restore").replace("2h ago", &after_backup.to_string());
        let restore = database.try_run(command.trim_start_matches("hepto-node "))?;
        restore.require(0, &["replicas are DELETED"])?;
        times.push(seconds(start.elapsed()));
        database.verify(3)?;
    }
    // A replica's new claim is not one that has lost its data.
    let text = database.try_run("status")?.text;
    ensure!(!text.contains("W-VOLUME-RECREATED"), "{text}");
    Ok(format!("restored in {}", times.join(", ")))
}

fn delete_namespace(database: &Database<'_>) -> Result<()> {
    database.under_writes(|| Ok(()))?;
    database.back_up()?;
    database
        .kubectl("delete namespace database --timeout=5m")
        .map(drop)
}

pub fn recreated(database: &mut Database<'_>) -> Result<String> {
    delete_namespace(database)?;
    database.script("deploy")?;
    database.script("healthy 3")?;
    database
        .try_run("volume restore database")?
        .require(1, &["--before-deletion"])?;
    let start = Instant::now();
    database
        .try_run("volume restore database --before-deletion")?
        .require(0, &[])?;
    let took = seconds_since(start);
    let rows = database.verify(3)?;
    let text = database.try_run("status")?.text;
    ensure!(!text.contains("W-VOLUME-RECREATED"), "{text}");
    Ok(format!("in {took}; {rows}"))
}

pub fn deleted(database: &mut Database<'_>) -> Result<String> {
    delete_namespace(database)?;
    // Its webhook still responds while the operator waits for its Lease.
    let lease = database.kubectl("get lease --namespace cnpg-system --output=name")?;
    let patch = format!(
        r#"{{"spec":{{"holderIdentity":"test","leaseDurationSeconds":{}}}}}"#,
        2 * OPERATOR_DELAY.as_secs()
    );
    database.kubectl(&format!("{SCALE_OPERATOR}=0"))?;
    database.kubectl("wait --namespace cnpg-system --for=delete pods --all --timeout=2m")?;
    database.kubectl(&format!(
        "patch --namespace cnpg-system {} --type=merge --patch={patch}",
        lease.trim()
    ))?;
    database.kubectl(&format!("{SCALE_OPERATOR}=2"))?;
    database
        .kubectl("rollout status --namespace cnpg-system deployment/cnpg-controller-manager")?;
    let start = Instant::now();
    database
        .try_run("volume restore database")?
        .require(0, &[])?;
    let took = seconds_since(start);
    let pods = database.kubectl("get pods --selector=cnpg.io/podRole=instance")?;
    ensure!(
        pods.matches("1/1").count() == 3,
        "done before the instances were Ready:\n{pods}"
    );
    Ok(format!("in {took}; {}", database.verify(3)?))
}

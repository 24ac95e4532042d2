//! Masters, their controllers and certificates, and administrators.

use crate::report::run;
use crate::{
    TEST_TIMEOUT, admin, broken_masters, certificates, defragmentation, masters, masters_change,
    masters_reset, privileges, reconcilers, server_settings,
};

#[test]
fn administrators_with_a_master_behind_cgnat() {
    run(
        "Administrators with a master behind CGNAT",
        TEST_TIMEOUT,
        admin::behind_cgnat,
    );
}

#[test]
fn administrators_with_a_master_offline() {
    run(
        "Administrators with a master offline",
        TEST_TIMEOUT,
        admin::three_masters,
    );
}

#[test]
fn three_masters() {
    run(
        "Three masters in three homes",
        TEST_TIMEOUT + masters::observation_period(),
        masters::check,
    );
}

#[test]
fn reconcilers_converge() {
    run("The reconcilers converge", TEST_TIMEOUT, reconcilers::check);
}

#[test]
fn masters_reset_their_cluster() {
    run(
        "Disaster recovery with three masters",
        TEST_TIMEOUT,
        masters_reset::check,
    );
}

#[test]
fn one_master_becomes_three() {
    run(
        "A master becomes the first of three",
        TEST_TIMEOUT,
        masters::grow,
    );
}

#[test]
fn masters_keep_equal_server_settings() {
    run(
        "A master with Traefik becomes three",
        TEST_TIMEOUT,
        server_settings::check,
    );
}

#[test]
fn masters_renew_certificates_and_refuse_a_rollback() {
    run(
        "Certificates and rollback with three masters",
        TEST_TIMEOUT,
        masters::maintenance,
    );
}

#[test]
fn certificates_are_renewed() {
    run("Certificates expire", TEST_TIMEOUT, certificates::check);
}

#[test]
fn masters_at_new_addresses() {
    run(
        "Three masters whose public addresses change",
        TEST_TIMEOUT,
        masters::redial,
    );
}

#[test]
fn masters_change() {
    run("The masters change", TEST_TIMEOUT, masters_change::check);
}

#[test]
fn broken_masters_are_replaced() {
    run("Broken masters", TEST_TIMEOUT, broken_masters::check);
}

#[test]
fn masters_are_added_after_new_keys() {
    run(
        "Masters after new keys",
        TEST_TIMEOUT,
        broken_masters::after_new_keys,
    );
}

#[test]
fn privileged_components_stay_on_masters() {
    run(
        "Privileged components stay on the masters",
        TEST_TIMEOUT,
        privileges::check,
    );
}

#[test]
fn sqlite_datastore_shrinks() {
    run("SQLite shrinks", TEST_TIMEOUT, |report| {
        defragmentation::check(&["mars"], report);
    });
}

#[test]
fn etcd_datastore_shrinks() {
    run("etcd shrinks", TEST_TIMEOUT, |report| {
        defragmentation::check(&["mars", "venus", "pluto"], report);
    });
}

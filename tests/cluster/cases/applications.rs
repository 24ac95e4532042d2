//! Whole applications, add-ons and their monitoring.

use crate::report::run;
use crate::{TEST_TIMEOUT, apps, demo, monitoring, postgresql, replicas, survival};

#[test]
fn demo_recovers_an_application() {
    run("The demo loses a home", TEST_TIMEOUT, demo::check);
}

#[test]
fn replicas_in_different_homes() {
    run("Replicas in different homes", TEST_TIMEOUT, replicas::check);
}

#[test]
fn whole_applications_survive() {
    run(
        "Whole applications survive",
        survival::TIMEOUT,
        survival::check,
    );
}

#[test]
fn monitoring_with_gitea() {
    run(
        "Notifications, cluster status and logs",
        3 * TEST_TIMEOUT,
        monitoring::check,
    );
}

#[test]
fn monitoring_with_gitea_of_workloads() {
    run(
        "Workloads that do not run",
        3 * TEST_TIMEOUT,
        monitoring::workloads::check,
    );
}

#[test]
fn monitoring_of_operators() {
    run(
        "Pods that an operator does not create",
        TEST_TIMEOUT,
        monitoring::operators::check,
    );
}

#[test]
fn postgresql_in_three_homes() {
    run(
        "PostgreSQL in three homes",
        postgresql::TIMEOUT,
        postgresql::check,
    );
}

#[test]
fn what_people_install() {
    run("Common applications", TEST_TIMEOUT, apps::check);
}

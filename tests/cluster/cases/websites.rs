//! Websites with HTTPS and DNS failover: `make test-ingress`.

use crate::report::run;
use crate::{TEST_TIMEOUT, ingress};

#[test]
fn ingress_in_three_homes() {
    run(
        "A website in three homes",
        3 * TEST_TIMEOUT,
        ingress::check_three_homes,
    );
}

#[test]
fn ingress_with_three_masters() {
    run(
        "A website with three masters",
        3 * TEST_TIMEOUT,
        ingress::check_three_masters,
    );
}

#[test]
fn ingress_on_a_one_address_server() {
    run(
        "A website behind a one-address server",
        TEST_TIMEOUT,
        ingress::check_one_address_server,
    );
}

#[test]
fn ingress_by_gateway_api() {
    run(
        "A website by the Gateway API",
        2 * TEST_TIMEOUT,
        ingress::gateway::check,
    );
}

#[test]
fn ingress_maintenance() {
    run(
        "Failed upgrades and certificate changes",
        2 * TEST_TIMEOUT,
        ingress::maintenance::check,
    );
}

#[test]
fn ingress_requests_from_inside() {
    run(
        "Checks of sites, and a site that calls itself",
        TEST_TIMEOUT,
        ingress::requests::check,
    );
}

#[test]
fn ingress_site_alerts() {
    run(
        "Notifications about a broken site",
        ingress::alerts::TIMEOUT,
        ingress::alerts::check,
    );
}

#[test]
fn ingress_guides() {
    run(
        "The guides for a published site",
        TEST_TIMEOUT,
        ingress::procedures::check,
    );
}

#[test]
fn ingress_tutorial() {
    run(
        "The two tutorials",
        2 * TEST_TIMEOUT,
        ingress::tutorial::check,
    );
}

#[test]
fn ingress_after_a_takeover() {
    run(
        "The tutorial's master is lost",
        3 * TEST_TIMEOUT,
        ingress::takeover::check,
    );
}

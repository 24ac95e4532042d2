//! Which request a route gets.

use super::*;
use crate::ClusterStatus;
use crate::testing::{forty_applications, inventory};

const PATH: &str = "hepto-node/check-path";

/// Returns the path that is requested of the first site, which must otherwise be unchecked.
#[track_caller]
fn requested_path(mut world: World) -> Option<String> {
    world.expect_no_alert(3);
    let path = world.requests.first().map(|(_, site)| site.path.clone());
    assert_eq!(world.site(0).checked_by.is_some(), path.is_some());
    path.map(|path| format!("/{path}"))
}

fn with_ingress(change: impl FnOnce(&mut Value)) -> World {
    let mut world = World::new(1);
    change(world.object("ingresses", 0));
    world
}

fn annotated(key: &str, value: &str) -> World {
    with_ingress(|ingress| ingress["metadata"]["annotations"][key] = value.into())
}

/// Replaces the Ingress with another kind of route.
fn with_route(kind: &'static str, spec: Value) -> World {
    let mut world = with_ingress(|ingress| drop(ingress["spec"].take()));
    let accepted = json!({ "parents": [{ "conditions": [] }] });
    let metadata = json!({ "namespace": "app00", "name": "web" });
    let route = json!({ "metadata": metadata, "spec": spec, "status": accepted });
    world.add(kind, route);
    for (name, class) in [("own", "hepto-traefik"), ("other", "cilium")] {
        let metadata = json!({ "namespace": "app00", "name": name });
        let spec = json!({ "gatewayClassName": class, "listeners": [{}] });
        world.add("gateways", json!({ "metadata": metadata, "spec": spec }));
    }
    world
}

#[test]
fn annotation_selects_a_path_or_turns_the_check_off() {
    let path = |value| requested_path(annotated(PATH, value));
    assert_eq!(path("/status.php?full=1").unwrap(), "/status.php?full=1");
    assert_eq!(path("off"), None);
    for invalid in ["", "healthz", "/a b", "/\r\nX: 1", "https://a.org/", "/é"] {
        let mut world = annotated(PATH, invalid);
        world.pass_minute();
        assert_eq!(world.problems[0].code(), Code::W_SITE_CHECK_PATH);
        assert_eq!(requested_path(world).unwrap(), "/");
    }
}

#[test]
fn shortest_plain_path_is_requested() {
    for (paths, expected) in [
        (&["/api/v1", "/app"][..], Some("/app")),
        (&["/a(.*)", "/longer"], Some("/longer")),
        (&["/*"], None),
    ] {
        let rule = |path| json!({ "path": path, "backend": { "service": { "name": "web" } } });
        let world = with_ingress(|ingress| {
            ingress["spec"]["rules"][0]["http"]["paths"] = paths.iter().map(rule).collect();
        });
        assert_eq!(requested_path(world).as_deref(), expected);
    }
}

#[test]
fn route_that_a_plain_request_may_not_match_is_unchecked() {
    for (condition, expected) in [
        ("PathPrefix(`/app`)", Some("/app")),
        ("!ClientIP(`10.0.0.0/8`)", Some("/")),
        ("Method(`POST`)", None),
        ("Header(`X-Key`, `1`)", None),
        ("PathRegexp(`^/[0-9]+`)", None),
    ] {
        let rule = format!("Host(`{}`) && {condition}", host(0));
        let routes = json!([{ "match": rule, "services": [{ "name": "web" }] }]);
        let world = with_route("ingressroutes", json!({ "routes": routes }));
        assert_eq!(requested_path(world).as_deref(), expected, "{condition}");
    }
    for (gateway, matcher, expected) in [
        ("own", json!({ "path": { "value": "/app" } }), Some("/app")),
        ("own", json!({ "headers": [{ "name": "X-Key" }] }), None),
        ("other", json!({}), None),
    ] {
        let spec = json!({
            "hostnames": [host(0)], "parentRefs": [{ "name": gateway }],
            "rules": [{ "matches": [matcher], "backendRefs": [{ "name": "web" }] }],
        });
        let path = requested_path(with_route("httproutes", spec));
        assert_eq!(path.as_deref(), expected, "{matcher}");
    }
}

#[test]
fn some_sites_are_never_requested() {
    let wildcard = with_ingress(|ingress| ingress["spec"]["rules"][0]["host"] = "*.a.org".into());
    let mut other_controller =
        with_ingress(|ingress| ingress["spec"]["ingressClassName"] = "tunnel".into());
    other_controller.add(
        "ingressclasses",
        json!({ "metadata": { "name": "tunnel" } }),
    );
    let mut unmonitored = World::new(1);
    let metadata = json!({ "name": "app00", "annotations": { "hepto-node/monitor": "false" } });
    unmonitored.add("namespaces", json!({ "metadata": metadata }));
    let mut without_pods = World::new(1);
    without_pods.objects.remove("endpointslices");
    for world in [wildcard, other_controller, unmonitored, without_pods] {
        assert_eq!(requested_path(world), None);
    }
}

#[test]
fn fix_of_an_unaccepted_route_names_the_mistake() {
    let middlewares = "traefik.ingress.kubernetes.io/router.middlewares";
    let corrected = "write `app00-password@kubernetescrd`";
    for (key, value, expected) in [
        (middlewares, "password@kubernetescrd", corrected),
        (middlewares, "password", corrected),
        (middlewares, "a@file, app00-password", corrected),
        (middlewares, "app00/password@kubernetescrd", corrected),
        (middlewares, "app00-gone@kubernetescrd", "Traefik's errors"),
        (
            "kubernetes.io/ingress.class",
            "nginx",
            "ingressClassName: hepto-traefik",
        ),
    ] {
        let mut world = annotated(key, value);
        world.fail(&BOTH, 0, NotAccepted);
        let fix = world.expect_alert().fix().unwrap();
        assert!(fix.contains(expected), "{value}: {fix}");
    }
}

#[test]
fn unchecked_site_is_not_shown_as_up() {
    let mut nodes = forty_applications();
    inventory(&mut nodes).sites[0].checked_by = None;
    let status = ClusterStatus::new("test", "grumpy", nodes);
    let summary = "sites: 39 of 40 healthy, 1 unchecked\n";
    assert!(status.text().contains(summary), "{}", status.text());
    let text = status.full_text();
    let row = text.lines().find(|row| row.contains("app00.example.org"));
    assert!(row.unwrap().contains(" unchecked "), "{text}");
}

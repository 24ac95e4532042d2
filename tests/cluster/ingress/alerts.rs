//! The notifications about a WordPress site, with the real delays: none in an ordinary hour, and one
//! for each mistake of its owner, while an unrelated home is offline.

use std::thread::sleep;
use std::time::{Duration, Instant};

use hepto_tests::{Webhook, ensure};

use super::homes::Outage;
use super::outages::{PLUTO, VENUS};
use super::requests::{self, MIDDLEWARES, UP, state};
use super::site::{HOST, Site, URL};
use super::tutorial::{IMAGES, wordpress};
use super::visitor::Family;
use crate::apps::apply_manifest;
use crate::apps::images::Images;
use crate::check::{retry, retry_or_panic, verdict, wait_for};
use crate::guides;
use crate::objects::kubectl;
use crate::report::{ROWS_ENV, Report, selected_rows};

pub const TIMEOUT: Duration = Duration::from_hours(4);
const NOTIFICATION_TIMEOUT: Duration = Duration::from_mins(15);
const HEALTHY_PERIOD: Duration = Duration::from_mins(20);
const ROWS: &str = "healthy,routes,password,plugin,maintenance,policy";

/// Shell commands on the master, in which `k` runs kubectl in the site's namespace.
struct Mistake {
    name: &'static str,
    /// Each has its own, because the alert of a host is resolved only ten minutes after its fix.
    host: String,
    make: String,
    /// A part of the notification.
    expected: &'static str,
    fix: String,
}

fn mistake(name: &'static str, make: &str, expected: &'static str, fix: &str) -> Mistake {
    Mistake {
        name,
        host: format!("{name}.example.org"),
        make: make.into(),
        expected,
        fix: fix.into(),
    }
}

/// Each affects only the Ingress and the Service of its name, so they can be made together.
fn route_mistakes() -> Vec<Mistake> {
    let annotate = |name, annotation| format!("k annotate --overwrite ingress {name} {annotation}");
    let replace = |object, path, value| {
        let patch = format!(r#"[{{"op":"replace","path":"/spec/{path}","value":{value}}}]"#);
        format!("k patch {object} --type=json -p '{patch}'")
    };
    let entry_points = "traefik.ingress.kubernetes.io/router.entrypoints";
    let port = "rules/0/http/paths/0/backend/service/port/number";
    let password = "echo alice:$(openssl passwd -apr1 for-this-test) >users
        k create secret generic users --from-file=users
        k apply -f - </usr/share/hepto-node/examples/site-password.yaml";
    let middleware = |name| annotate("middleware", format!("{MIDDLEWARES}={name}@kubernetescrd"));
    let host = |host| replace("ingress certificate", "rules/0/host", host);
    let mut certificate = mistake(
        "certificate",
        &host(r#""www.certificate.example.org""#),
        "certificate from an untrusted issuer",
        &host(r#""certificate.example.org""#),
    );
    certificate.host.insert_str(0, "www.");
    vec![
        mistake(
            "middleware",
            &format!("{password}\n{}", middleware("password")),
            "write `site-password@kubernetescrd`",
            &middleware("site-password"),
        ),
        mistake(
            "class",
            &replace("ingress class", "ingressClassName", r#""nginx""#),
            "ingressClassName: hepto-traefik",
            &replace("ingress class", "ingressClassName", r#""hepto-traefik""#),
        ),
        mistake(
            "entry-point",
            &annotate("entry-point", format!("{entry_points}=https")),
            "has not accepted a route",
            &annotate("entry-point", format!("{entry_points}-")),
        ),
        mistake(
            "service-port",
            &replace("ingress service-port", port, "8080"),
            "has not accepted a route",
            &replace("ingress service-port", port, "80"),
        ),
        mistake(
            "target-port",
            &replace("service target-port", "ports/0/targetPort", "8080"),
            "HTTP status 502",
            &replace("service target-port", "ports/0/targetPort", "80"),
        ),
        mistake(
            "selector",
            "k set selector service selector app=word-press",
            "has no ready pod",
            "k set selector service selector app=wordpress",
        ),
        certificate,
    ]
}

/// Each breaks the whole application. Only the first changes a pod.
fn application_mistake(row: &str) -> Option<Mistake> {
    let password = |value| {
        format!("k set env deployment/wordpress -c wordpress WORDPRESS_DB_PASSWORD={value}")
    };
    let exec =
        |script: &str| format!("k exec deployment/wordpress -c wordpress -- sh -ec '{script}'");
    let plugin = "/var/www/html/wp-content/mu-plugins";
    let maintenance = "/var/www/html/.maintenance";
    let policy = r#"{"apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy",
        "metadata": {"name": "deny"}, "spec": {"podSelector": {}, "policyTypes": ["Ingress"]}}"#;
    Some(match row {
        "password" => mistake(
            "password",
            &password("wrong"),
            "HTTP status 500",
            &password("wordpress"),
        ),
        "plugin" => mistake(
            "plugin",
            &exec(&format!(
                r#"mkdir -p {plugin}; echo "<?php missing();" >{plugin}/a.php"#
            )),
            "HTTP status 500",
            &exec(&format!("rm {plugin}/a.php")),
        ),
        "maintenance" => mistake(
            "maintenance",
            &exec(&format!(
                r#"echo "<?php \$upgrading = time();" >{maintenance}"#
            )),
            "HTTP status 503",
            &exec(&format!("rm {maintenance}")),
        ),
        "policy" => mistake(
            "policy",
            &format!("echo '{policy}' | k apply -f -"),
            "no NetworkPolicy blocks Traefik",
            "k delete networkpolicy deny",
        ),
        _ => return None,
    })
}

pub fn check(report: &mut Report) {
    Images::read_required(&IMAGES);
    let (mut site, _homes) = requests::start("site");
    install_wordpress(&site);
    let webhook = Webhook::start(&site.cluster.lab);
    let setup = format!(
        "hepto-node master snapshot now\nhepto-node notify add {}",
        webhook.url
    );
    run(&site, &setup).expect("add the target");
    webhook.next(crate::TIMEOUT);

    let mut rows = selected_rows(ROWS).peekable();
    if rows.next_if_eq("healthy").is_some() {
        report.check(
            "an hour with a deployment and a reboot sends nothing",
            || healthy_hour(&mut site, &webhook),
        );
    }
    let outage = Outage::offline(&site.cluster.lab, PLUTO);
    for row in rows {
        let mistakes = match &*row {
            "routes" => route_mistakes(),
            _ => vec![application_mistake(&row).expect(ROWS_ENV)],
        };
        make_mistakes(&site, &webhook, &mistakes, report);
    }
    drop(outage);
    retry_or_panic("pluto is back", || site.cluster.check_nodes_ready());
    site.cluster.stop(report);
}

fn run(site: &Site, script: &str) -> Result<String, String> {
    let script = format!("k() {{ hepto-node kubectl -n site \"$@\"; }}\n{script}");
    guides::run(site.master(), &script).map_err(|error| error.to_string())
}

/// Publishes WordPress under one more name, with a Service of its own.
fn publish(site: &Site, name: &str) -> Result<String, String> {
    let script = format!(
        "k expose deployment wordpress --name={name} --port=80
         k create ingress {name} --rule='{name}.example.org/*={name}:80,tls=site-tls'"
    );
    run(site, &script)
}

fn unpublish(site: &Site, name: &str) -> Result<String, String> {
    run(site, &format!("k delete ingress,service {name}"))
}

fn wait_until_up(site: &Site, host: &str) -> Result<String, String> {
    wait_for(|| {
        let state = state(site, host)?;
        verdict(state == UP, state)
    })
}

/// Runs WordPress on venus, and completes its installer.
fn install_wordpress(site: &Site) {
    let master = site.master();
    let pinned = "nodeSelector: {kubernetes.io/hostname: venus}\n      enableServiceLinks";
    let manifest = include_str!("../../../examples/wordpress.yaml");
    let manifest = manifest.replace("enableServiceLinks", pinned);
    apply_manifest(master, "wordpress.yaml", &manifest).expect("apply WordPress");
    run(site, "k rollout status deployment/wordpress --timeout=10m").expect("WordPress starts");
    publish(site, "www").expect("publish WordPress");
    let password = kubectl(
        master,
        "-nsite logs deployment/wordpress -cinstaller-password",
    );
    let password = password.expect("the installer's password");
    retry_or_panic("WordPress is installed", || {
        wordpress::install_at(&site.visitor, URL, password.trim())?;
        site.visitor.get(Family::Ipv4, URL)
    });
    wait_until_up(site, HOST).expect("the site is up");
}

fn healthy_hour(site: &mut Site, webhook: &Webhook) -> Result<String, String> {
    sleep(HEALTHY_PERIOD);
    run(site, "k rollout restart deployment/wordpress")?;
    sleep(HEALTHY_PERIOD);
    let venus = &mut site.cluster.nodes[VENUS];
    venus.shut_down();
    venus.start();
    sleep(HEALTHY_PERIOD);
    let messages = webhook.take();
    ensure(messages.is_empty(), format!("{messages:?}"))?;
    wait_until_up(site, HOST)
}

/// Reports the time to each notification with its text, and checks the fix.
fn make_mistakes(site: &Site, webhook: &Webhook, mistakes: &[Mistake], report: &mut Report) {
    for Mistake { name, .. } in mistakes {
        publish(site, name).expect("publish a name");
    }
    for Mistake { name, .. } in mistakes {
        wait_until_up(site, &format!("{name}.example.org")).expect("the name works");
    }
    let start = Instant::now();
    for mistake in mistakes {
        run(site, &mistake.make).expect("make the mistake");
    }
    let mut paragraphs = Vec::new();
    let find = |paragraphs: &[(Duration, String)], mistake: &Mistake| {
        let start = format!("site {} is down", mistake.host);
        let mut paragraphs = paragraphs.iter();
        paragraphs.find(|(_, text)| text.contains(&start)).cloned()
    };
    // A missing notification is reported below.
    drop(retry(NOTIFICATION_TIMEOUT, || {
        for body in webhook.take() {
            let message = body["message"].as_str().unwrap_or_default();
            let texts = message.split("\n\n");
            paragraphs.extend(texts.map(|text| (start.elapsed(), text.to_owned())));
        }
        let is_notified = |mistake| find(&paragraphs, mistake).is_some();
        ensure(mistakes.iter().all(is_notified), "not all")
    }));
    for mistake in mistakes {
        let name = mistake.name;
        report.check(&format!("mistake: {name}"), || {
            run(site, &mistake.fix)?;
            wait_until_up(site, &format!("{name}.example.org"))?;
            let (time, text) = find(&paragraphs, mistake).ok_or(format!("{paragraphs:?}"))?;
            let row = format!("after {} s: {text}", time.as_secs());
            verdict(text.contains(mistake.expected), row)
        });
        unpublish(site, name).expect("delete a name");
    }
}

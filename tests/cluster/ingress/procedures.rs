//! Runs the guides' procedures for a published site from their Markdown.

use hepto_tests::{ensure, guide};

use super::homes::Homes;
use super::maintenance::{SHOP, fail_validation, start_one_home};
use super::site::{Site, URL, ingress};
use super::visitor::Family;
use crate::check::{time_until, verdict, wait_for};
use crate::guides;
use crate::objects::{get, kubectl};
use crate::report::Report;

const THEFT: &str = "recover/compromise.md#stolen-ingress-node";
const NEW_TOKEN: &str = "NewDnsToken0123456789abcdefg";
const APEX: &str = "example.org";

pub fn check(report: &mut Report) {
    let (mut site, homes) = start_one_home();
    site.enable().unwrap_or_else(|error| panic!("{error}"));
    site.deploy();
    wait_for(|| served_key(&site)).expect("the site has a certificate");

    report.check("replace the DNS token, and add an apex domain", || {
        replace_token_and_add_apex(&site)
    });
    report.check("replace a certificate and the ACME key", || {
        replace_keys(&site)
    });
    report.check("retry a failed certificate at once", || {
        retry_certificate(&site, &homes)
    });
    report.check("Traefik starts on a tainted node", || taint(&site));
    site.cluster.stop(report);
}

fn run(site: &Site, block: &str) -> Result<String, String> {
    let block = block.replace("blog", "default").replace(" doc ", " mars ");
    guides::run(site.master(), &block).map_err(|error| error.to_string())
}

/// Returns the public key of the site's certificate, which must be trusted.
fn served_key(site: &Site) -> Result<String, String> {
    let arguments = ["-o/dev/null", "-w%{certs}", URL];
    let chain = site.visitor.get_with(Family::Ipv4, &arguments)?;
    let modulus = chain.lines().find(|line| line.starts_with("rsa(n):"));
    modulus.map(str::to_owned).ok_or(chain)
}

/// The provider accepts the new name's update only with the new token.
fn replace_token_and_add_apex(site: &Site) -> Result<String, String> {
    let dns = &site.services.dns;
    let [set_token, _] = guide::blocks(THEFT);
    dns.replace_token(NEW_TOKEN);
    run(site, &format!("echo {NEW_TOKEN} | {set_token}"))?;
    run(site, &guide::block("apps/publish.md#apex-domains"))?;
    time_until(|| {
        let update = dns.updates(APEX).pop().ok_or("no update")?;
        ensure(update.addresses == site.published(), format!("{update:?}"))
    })
}

fn replace_keys(site: &Site) -> Result<String, String> {
    let account_key = || {
        get(site.master(), "-nhepto-ingress secret hepto-acme-account")
            .map(|secret| secret["data"].clone())
    };
    let old_account_key = account_key()?;
    let old_site_key = wait_for(|| served_key(site))?;
    let [_, delete] = guide::blocks(THEFT);
    run(site, &delete)?;
    time_until(|| {
        ensure(account_key()? != old_account_key, "the same ACME key")?;
        ensure(served_key(site)? != old_site_key, "the same site key")?;
        let status = ingress(site.master(), &["status"])?;
        verdict(status.contains(" valid"), status)
    })
}

fn retry_certificate(site: &Site, homes: &Homes) -> Result<String, String> {
    fail_validation(site, homes)?;
    let block = guide::block("recover/troubleshooting.md#a-certificate-is-not-issued");
    run(site, &block.replace("site-tls", "shop-tls"))?;
    time_until(|| site.visitor.get(Family::Ipv4, &format!("https://{SHOP}/")))
}

fn taint(site: &Site) -> Result<String, String> {
    run(site, &guide::block("apps/publish.md#use-a-rented-server"))?;
    let delete = "-nhepto-ingress delete pods -lapp.kubernetes.io/name=traefik";
    let deleted = kubectl(site.master(), delete)?;
    ensure(deleted.contains("deleted"), deleted)?;
    time_until(|| site.visitor.get(Family::Ipv4, URL))
}

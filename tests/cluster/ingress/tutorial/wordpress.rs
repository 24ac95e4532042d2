//! The tutorials' WordPress site, as its visitor and its administrator use it.

use hepto_tests::{Node, guide};

use super::NODES;
use crate::check::{verdict, wait_for};
use crate::ingress::site::ingress;
use crate::ingress::visitor::{Family, Visitor};
use crate::process::output;
use crate::{TIMEOUT, guides};

pub const URL: &str = "https://acides.dedyn.io/";
pub const VOLUMES: [&str; 2] = ["site/files", "site/database"];
/// In the document root.
pub const FILE: &str = "minutes.txt";
const FILE_CONTENT: &str = "written on one machine";
const TITLE: &str = "Acides";

/// Runs a script in the document root.
pub fn exec(master: &Node, script: &str) -> Result<String, String> {
    let exec = "-nsite exec deployment/wordpress -cwordpress -- sh -ec";
    master.kubectl(&exec.split(' ').chain([script]).collect::<Vec<_>>())
}

/// Writes [`FILE`].
pub fn add_file(master: &Node) -> Result<(), String> {
    exec(master, &format!("echo {FILE_CONTENT} >{FILE}")).map(drop)
}

/// Waits until the visitor reads the title, which is in the database, and [`FILE`]. It uses IPv4,
/// because the name gets an IPv6 address only after a check from another home.
pub fn check_data(visitor: &Visitor) -> Result<String, String> {
    wait_for_title(visitor, Family::Ipv4)?;
    let file = wait_for(|| visitor.get(Family::Ipv4, &format!("{URL}{FILE}")))?;
    verdict(file == FILE_CONTENT, file).map(|_| "the same title and file".to_owned())
}

/// Runs a block of a guide on the master, with the tutorial's namespace.
fn follow(master: &Node, block: &str) -> Result<String, String> {
    guides::run(master, &block.replace("blog", "site")).map_err(|error| error.to_string())
}

/// Dumps the database, drops the table with the site's title, and loads the dump.
pub fn dump_and_load(master: &Node) -> Result<String, String> {
    let [_, dump] = guide::blocks("apps/import-and-export.md#dump-a-database");
    let [_, load] = guide::blocks("apps/import-and-export.md#load-a-dump");
    follow(master, &dump)?;
    follow(
        master,
        &load.replace("<dump.sql", "<<<'DROP TABLE wp_options'"),
    )?;
    follow(master, &load)
}

/// Puts a password in front of the site, and removes it again.
pub fn check_password(master: &Node, visitor: &Visitor) -> Result<String, String> {
    // htpasswd would prompt for the password.
    let block = guide::block("apps/publish.md#restrict-access-to-a-site").replace(
        "htpasswd -cB users alice",
        "echo alice:$(openssl passwd -apr1 for-this-test) >users",
    );
    follow(master, &block)?;
    wait_for(|| {
        let arguments = ["--no-fail", "-o/dev/null", "-w%{http_code}", URL];
        let status = visitor.get_with(Family::Ipv4, &arguments)?;
        verdict(status == "401", status)
    })?;
    visitor.get_with(Family::Ipv4, &["--user", "alice:for-this-test", URL])?;
    let detach = "traefik.ingress.kubernetes.io/router.middlewares-";
    master.kubectl(&["-nsite", "annotate", "ingress", "site", detach])?;
    check_data(visitor)
}

/// Submits the form of WordPress's installer.
pub fn install(visitor: &Visitor, password: &str) -> Result<String, String> {
    install_at(visitor, URL, password)
}

/// Like [`install`], for another site.
pub fn install_at(visitor: &Visitor, url: &str, password: &str) -> Result<String, String> {
    let form = format!(
        "weblog_title={TITLE}&user_name=admin&admin_email=admin@example.org\
         &admin_password=for-this-test&admin_password2=for-this-test"
    );
    let mut curl = Visitor::curl();
    curl.args(["--ipv4", "--max-time", &TIMEOUT.as_secs().to_string()]);
    curl.args(["--user", &format!("admin:{password}"), "--data", &form]);
    curl.arg(format!("{url}wp-admin/install.php?step=2"));
    output(visitor.space(), &mut curl, "")
}

/// Uploads a file to a script that prints its size. WordPress takes its limit from PHP.
pub fn upload(master: &Node, visitor: &Visitor) -> Result<String, String> {
    const SIZE: usize = 20 << 20;
    let script = r#"echo '<?php echo $_FILES["file"]["size"];' >/var/www/html/size.php"#;
    exec(master, script)?;
    let mut curl = Visitor::curl();
    curl.args(["--ipv4", "--max-time", &TIMEOUT.as_secs().to_string()]);
    curl.args([
        "--form",
        "file=@-;filename=photo.jpg",
        &format!("{URL}size.php"),
    ]);
    let size = output(visitor.space(), &mut curl, &"x".repeat(SIZE))?;
    verdict(size == SIZE.to_string(), format!("{size} bytes"))
}

/// Waits until both address families serve the title, which comes from the database.
pub fn wait_for_home_page(visitor: &Visitor) -> Result<String, String> {
    for family in Family::BOTH {
        wait_for_title(visitor, family)?;
    }
    Ok("IPv4 and IPv6".to_owned())
}

fn wait_for_title(visitor: &Visitor, family: Family) -> Result<String, String> {
    wait_for(|| {
        let page = visitor.get(family, URL)?;
        let has_title = page.contains(&format!("<title>{TITLE}"));
        // Links show whether WordPress knows that it is behind an HTTPS proxy.
        verdict(has_title && page.contains(URL), page)
    })
}

/// Returns the nodes that do not run the site.
pub fn backup_nodes(master: &Node) -> Result<Vec<&'static str>, String> {
    let path = "-ojsonpath={.items[*].spec.nodeName}";
    let primary = master.kubectl(&["-n", "site", "get", "pods", "-lapp=wordpress", path])?;
    let others: Vec<_> = NODES
        .into_iter()
        .filter(|node| *node != primary.trim())
        .collect();
    verdict(others.len() == 2, format!("the site runs on {primary:?}")).map(|_| others)
}

/// Returns the state of the pods and of ingress, for a failure message.
pub fn describe(master: &Node) -> String {
    let results = [
        master.kubectl(&["get", "pods,certificates", "-A", "-owide"]),
        master.kubectl(&["-n", "site", "events"]),
        ingress(master, &["status"]),
    ];
    let texts = results.map(|result| result.unwrap_or_else(|error| error));
    texts.join("\n")
}

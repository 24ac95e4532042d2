//! Shows the cluster at work: its nodes, and a request from a pod in one home to a pod in another.

use anyhow::{bail, ensure};

use super::guestbook;
use super::homes::Homes;
use super::interrupt::Interrupt;
use super::master::Master;
use super::progress::print_stdout;
use super::retry::retry;

/// Waits until Kubernetes reports every node as Ready, and lists them.
pub fn show_nodes(homes: &Homes, interrupt: &Interrupt) -> anyhow::Result<()> {
    let master = homes.master(interrupt);
    retry("waiting until every node is Ready", interrupt, || {
        let table = master.run(&["kubectl", "get", "nodes", "--no-headers"])?;
        ensure!(count_ready(&table) == homes.homes.len(), "\n{table}");
        Ok(())
    })?;
    print_stdout("Kubernetes runs on the mesh, with a node in each home\n")?;
    master.show(&["kubectl", "get", "nodes"])?;
    print_stdout("")
}

fn count_ready(table: &str) -> usize {
    let is_ready = |row: &&str| row.split_whitespace().nth(1) == Some("Ready");
    table.lines().filter(is_ready).count()
}

/// Starts the application in the last home, and requests its page from a pod in the one before.
/// Returns the page.
pub fn show_request(homes: &Homes, interrupt: &Interrupt) -> anyhow::Result<String> {
    let [.., client, server] = &homes.homes[..] else {
        bail!("the demo has fewer than two homes");
    };
    let master = homes.master(interrupt);
    let request = || {
        retry("starting a web server and a visitor", interrupt, || {
            guestbook::deploy(master, server.name, client.name)?;
            guestbook::write(master, server.name)
        })?;
        retry("requesting the page", interrupt, || {
            guestbook::visit(master)
        })
    };
    let page = request().or_else(|error| {
        interrupt.check()?;
        bail!("{error:#}\n{}", explain_failure(master))
    })?;
    print_stdout(&format!(
        "A pod in the home of {} requests {} from a pod in the home of {}\n",
        client.name,
        guestbook::URL,
        server.name
    ))?;
    master.show(&guestbook::VISIT)?;
    print_stdout("")?;
    Ok(page)
}

fn explain_failure(master: Master<'_>) -> String {
    let pods = master.run(&["kubectl", "get", "pods", "--all-namespaces"]);
    let status = master.run(&["cluster", "status"]);
    format!(
        "{}{}The homes cannot reach a registry: check that the images belong to this k3s",
        pods.unwrap_or_default(),
        status.unwrap_or_default()
    )
}

#[cfg(test)]
mod tests {
    use super::count_ready;

    #[test]
    fn only_ready_nodes_count() {
        let table =
            "grumpy  Ready     control-plane\nsleepy  NotReady  <none>\nhappy   Ready  <none>\n";
        assert_eq!(count_ready(table), 2);
    }
}

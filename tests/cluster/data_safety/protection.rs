//! A change of the offered space ends no backups.

use anyhow::{Error, Result, ensure};

use super::application::Application;
use crate::check::eventually;
use crate::cluster::Cluster;
use crate::node::{reload, set_config};

/// Venus backs up four applications locally. Then pluto offers room for two.
pub fn small_second_home(cluster: &mut Cluster) -> Result<String> {
    let result = check(cluster);
    offer(cluster, "mars", "8G")?;
    offer(cluster, "pluto", "8G")?;
    result
}

fn offer(cluster: &Cluster, name: &str, space: &str) -> Result<()> {
    let node = cluster.node(name);
    set_config(node, "backup", "space", &format!("{space:?}")).map_err(Error::msg)?;
    reload(node).map(drop).map_err(Error::msg)
}

fn check(cluster: &Cluster) -> Result<String> {
    offer(cluster, "mars", "0")?;
    offer(cluster, "pluto", "0")?;
    let names = ["small-a", "small-b", "small-c", "small-d"];
    let apps = names.map(|namespace| Application { cluster, namespace });
    let back_up = |app: Application| app.volume(&format!("backup {}", app.namespace));
    for app in apps {
        app.install("venus", |_| {})?;
        app.shell("dd if=/dev/urandom of=/data/file bs=1000000 count=15")?;
        eventually(|| back_up(app))?;
    }
    offer(cluster, "pluto", "40M")?;
    let count = |node: &str| {
        let volumes = names.iter().map(|name| format!("{name}/data"));
        volumes
            .filter(|volume| cluster.master().check_backups(volume, &[node]).is_ok())
            .count()
    };
    eventually(|| {
        let counts = ["venus", "pluto"].map(count);
        ensure!(counts == [2, 2], "on venus and pluto: {counts:?}");
        Ok(())
    })?;
    for app in apps {
        back_up(app)?;
    }
    apps[3].shell("rm /data/file")?;
    apps[3].volume("restore small-d --yes")?;
    apps[3].shell("test -s /data/file")?;
    for app in apps {
        app.kubectl("delete deployment app")?;
    }
    Ok("two are backed up on pluto and two on venus, and a restore in place works".into())
}

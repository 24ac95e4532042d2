//! The servers on the lab's Internet: DNS, the dynamic DNS provider, the chart repositories, and
//! Pebble as the certificate authority.
//!
//! They use the host names of the real services, so the product runs with its defaults. The lab has
//! no route to the real ones.

use std::fs;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, TcpListener};
use std::path::PathBuf;
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use hepto_tests::{DNS_ROOTS, Lab, Namespaces, Node, ensure, shell};
use nix::mount::{MsFlags, mount};
use serde_json::json;

use super::charts;
use super::dns::{Dns, TTL};
use super::https::{self, Identity, Request};
use crate::apps::apply_manifest;
use crate::apps::images::{Images, K3S};
use crate::check::{retry_or_panic, wait_for};
use crate::process::{Daemon, output};

/// The system's CA bundle. The lab mounts its own over it.
pub const CA_BUNDLE: &str = "/etc/ssl/certs/ca-certificates.crt";
const ADDRESSES: [IpAddr; 2] = [
    IpAddr::V4(Ipv4Addr::new(11, 0, 20, 2)),
    IpAddr::V6(Ipv6Addr::new(0x2001, 0xdb8, 0x20, 0, 0, 0, 0, 2)),
];
const PROVIDER: &str = "update.dedyn.io";
pub const ACME: &str = "acme.test";
const ACME_PORT: u16 = 14000;
const STAGING_PORT: u16 = 14001;
const HOSTS: [&str; 4] = [PROVIDER, ACME, "traefik.github.io", "charts.jetstack.io"];
/// Repository and source of each required image.
const IMAGES: [(&str, &str); 7] = [
    ("rancher/mirrored-coredns-coredns", K3S),
    ("rancher/klipper-helm", K3S),
    ("traefik", FROM_CHART),
    ("quay.io/jetstack/cert-manager-controller", FROM_CHART),
    ("quay.io/jetstack/cert-manager-webhook", FROM_CHART),
    ("quay.io/jetstack/cert-manager-cainjector", FROM_CHART),
    ("quay.io/jetstack/cert-manager-acmesolver", FROM_CHART),
];
const FROM_CHART: &str = "tagged as in versions.env; make download gets it";

pub struct Services {
    pub dns: Arc<Dns>,
    pebble: Daemon,
    /// A second Pebble, whose root nobody trusts.
    _staging: Daemon,
    authority_file: PathBuf,
    /// The servers' own certificate, which also covers the sites.
    identity: Identity,
}

impl Services {
    /// Starts all servers. Machines that are created afterwards trust their CA and Pebble's root.
    ///
    /// # Panics
    /// If an image, a chart or a program is missing.
    pub fn start(lab: &Lab) -> Services {
        Services::start_with_negative_ttl(lab, TTL)
    }

    /// Like [`Services::start`]. A new name can take `negative_ttl` to resolve.
    pub fn start_with_negative_ttl(lab: &Lab, negative_ttl: Duration) -> Services {
        Images::read_required(&IMAGES);
        let charts = charts::read();
        let directory = lab.directory.join("services");
        fs::create_dir(&directory).expect("create the directory");
        let write = |name: &str, text: &str| {
            fs::write(directory.join(name), text).expect("write a file");
            directory.join(name)
        };
        let space = Arc::new(connect(lab));
        let dns = Arc::new(Dns::start(
            space.clone(),
            ADDRESSES[0],
            &directory,
            negative_ttl,
        ));
        for host in HOSTS {
            dns.set_addresses(host, &ADDRESSES);
        }

        let identity = Identity::new(&[&HOSTS[..], &["*.example.org"]].concat());
        let provider = dns.clone();
        let handler = Arc::new(move |request: &Request| {
            let host = request.header("host").unwrap_or_default();
            if host == PROVIDER {
                return provider.handle_update(request);
            }
            let file = charts.get(&format!("https://{host}{}", request.path()));
            file.map_or((404, String::new(), Vec::new()), |file| {
                (200, String::new(), file.clone())
            })
        });
        for address in ADDRESSES {
            let listener = space.run(|| TcpListener::bind((address, 443)));
            let listener = listener.expect("enter the namespace").expect("a socket");
            https::serve(listener, &identity, handler.clone());
        }

        let certificate = write("server.crt", &identity.certificate);
        let key = write("server.key", &identity.key);
        let [pebble, staging] =
            [(ACME_PORT, "127.0.0.1:15000"), (STAGING_PORT, "")].map(|(port, management)| {
                let config = json!({ "pebble": {
                    "listenAddress": format!(":{port}"), "managementListenAddress": management,
                    "certificate": certificate, "privateKey": key,
                    "httpPort": 80, "tlsPort": 443, "certificateValidityPeriod": 90 * 86_400,
                }});
                let mut command = Command::new("pebble");
                command.args(["-dnsserver", &format!("{}:53", DNS_ROOTS[0]), "-config"]);
                // No random delays or rejections, and every order is validated again.
                command.env("PEBBLE_VA_NOSLEEP", "1");
                command.envs([("PEBBLE_WFE_NONCEREJECT", "0"), ("PEBBLE_AUTHZREUSE", "0")]);
                let file = directory.join(format!("pebble-{port}.json"));
                Daemon::start(&space, &mut command, &file, &config.to_string())
            });

        let authority_file = write("authority.crt", &identity.authority);
        let (root, _) = retry_or_panic("Pebble has a root certificate", || {
            let mut curl = Command::new("curl");
            curl.args(["-qfsS", "--noproxy", "*", "--cacert"]);
            curl.arg(&authority_file);
            curl.args(["--resolve", &format!("{ACME}:15000:127.0.0.1")]);
            curl.arg(format!("https://{ACME}:15000/roots/0"));
            output(&space, &mut curl, "").map_err(|error| error + &pebble.log())
        });
        let bundle = write("bundle.crt", &format!("{}{root}\n", identity.authority));
        let none = None::<&str>;
        mount(Some(&bundle), CA_BUNDLE, none, MsFlags::MS_BIND, none).expect("a bind mount");
        Services {
            dns,
            pebble,
            _staging: staging,
            authority_file,
            identity,
        }
    }

    /// Adds an admission policy that gives every HelmChart the CA of the lab's repositories.
    pub fn prepare_cluster(&self, master: &Node) -> Result<(), String> {
        let authority = json!(self.identity.authority)
            .to_string()
            .replace("\\r", "");
        let policy = include_str!("chart-ca.yaml").replace("CERTIFICATE", &authority);
        let probe = json!({
            "apiVersion": "helm.cattle.io/v1", "kind": "HelmChart",
            "metadata": { "name": "probe" }, "spec": { "chart": "probe" },
        });
        let probe = crate::pods::write_file(master, "probe.json", &probe.to_string())?;
        // A new policy takes effect after a delay.
        let is_enforced = || {
            apply_manifest(master, "chart-ca.yaml", &policy)?;
            let chart = master.kubectl(&["create", "--dry-run=server", "-oyaml", "-f", &probe])?;
            ensure(chart.contains("repoCA"), chart)
        };
        wait_for(is_enforced)
    }

    /// Returns the manifests of a namespace and of a TLS Secret that needs no ACME order.
    pub fn certificate_secret(&self, namespace: &str, name: &str) -> String {
        let data = json!({ "tls.crt": self.identity.certificate, "tls.key": self.identity.key });
        let items = json!([
            { "apiVersion": "v1", "kind": "Namespace", "metadata": { "name": namespace } },
            {
                "apiVersion": "v1", "kind": "Secret", "type": "kubernetes.io/tls",
                "metadata": { "namespace": namespace, "name": name }, "stringData": data,
            },
        ]);
        json!({ "apiVersion": "v1", "kind": "List", "items": items }).to_string()
    }

    /// The options of `ingress enable` that select Pebble.
    pub fn acme_flags(&self) -> Vec<String> {
        self.flags_for(ACME_PORT)
    }

    /// The options that select an ACME server whose certificates are not trusted.
    pub fn staging_flags(&self) -> Vec<String> {
        self.flags_for(STAGING_PORT)
    }

    fn flags_for(&self, port: u16) -> Vec<String> {
        vec![
            format!("--acme-server=https://{ACME}:{port}/dir"),
            format!("--acme-ca-file={}", self.authority_file.display()),
        ]
    }

    /// Counts the HTTP-01 challenges that Pebble has validated.
    pub fn validations(&self) -> usize {
        self.pebble.log().matches("set VALID by").count()
    }
}

/// Creates the servers' namespace, and routes their addresses to it.
fn connect(lab: &Lab) -> Namespaces {
    let space = Namespaces::private().expect("create namespaces");
    let ends = |host: u8| {
        let addresses = [
            format!("11.0.20.{host}/24"),
            format!("2001:db8:20::{host}/64"),
        ];
        addresses.map(|text| text.parse().expect("a network"))
    };
    let internet = lab.internet.space();
    let link = space.join(("wan0", &ends(2)), (internet, "services", &ends(1)));
    link.expect("create the link");
    let [ipv4, ipv6] = DNS_ROOTS;
    shell(
        &space,
        &format!(
            "ip address add {ipv4} dev lo; ip route add default via 11.0.20.1
             ip address add {ipv6} dev lo; ip route add default via 2001:db8:20::1"
        ),
    );
    shell(
        internet,
        &format!(
            "echo 1 >/proc/sys/net/ipv4/ip_forward; ip route add {ipv4} via 11.0.20.2
             echo 1 >/proc/sys/net/ipv6/conf/all/forwarding; ip route add {ipv6} via 2001:db8:20::2"
        ),
    );
    space
}

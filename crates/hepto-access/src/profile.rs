//! The files of an administrator: a kubeconfig, and a wg-quick config for each gateway. wg-quick
//! fails as a whole if one endpoint does not resolve, so the gateways cannot share a file.

use std::net::{Ipv6Addr, SocketAddr};

use base64::prelude::{BASE64_STANDARD, Engine};
use hepto_base::name::NodeName;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;

use crate::authority::SERVER_NAME;
use crate::list::{Grant, Scope};
use crate::{Authority, GATEWAY_PORT};

/// Starts a file in the output of `admin add`. It is a comment in both formats.
const FILE_HEADER: &str = "### ";

/// A node at which an administrator's tunnel ends.
pub struct Gateway {
    /// Its name.
    pub node: NodeName,
    /// Each public `HOST:PORT`, of which there is at least one. The tunnel uses the first.
    pub endpoints: Vec<String>,
    /// Its WireGuard public key, in base64.
    pub public_key: String,
    /// Its overlay address.
    pub address: Ipv6Addr,
}

/// Renders the wg-quick configs. Without `private_key`, the administrator adds their own.
pub fn tunnels(
    cluster: &str,
    grant: &Grant,
    gateways: &[Gateway],
    private_key: Option<&[u8; 32]>,
) -> String {
    let private_key =
        private_key.map_or("YOUR_PRIVATE_KEY".into(), |key| BASE64_STANDARD.encode(key));
    let mut text = String::new();
    for (number, gateway) in (1..).zip(gateways) {
        let Gateway {
            node,
            endpoints,
            public_key,
            address,
        } = gateway;
        let endpoint = endpoints.join("\n# On a network that does not reach it: Endpoint = ");
        let own = grant.address(*address);
        // The file names the interface, which is limited to 15 characters.
        text += &format!(
            "{FILE_HEADER}{cluster:.12}-{number}.conf\n\
             [Interface]\nPrivateKey = {private_key}\nAddress = {own}/128\nMTU = 1280\n\n\
             [Peer]\n# kubectl --context {cluster}-{node}\nPublicKey = {public_key}\n\
             Endpoint = {endpoint}\nAllowedIPs = {address}/128\nPersistentKeepalive = 25\n\n"
        );
    }
    text
}

/// Renders the kubeconfig, with a context for each of the gateways, of which there must be one.
pub fn kubeconfig(
    cluster: &str,
    grant: &Grant,
    gateways: &[Gateway],
    authority: &Authority,
    token: &str,
) -> String {
    let mut pem = "-----BEGIN CERTIFICATE-----\n".to_owned();
    for line in authority.certificate().chunks(48) {
        pem += &(BASE64_STANDARD.encode(line) + "\n");
    }
    let certificate = BASE64_STANDARD.encode(pem + "-----END CERTIFICATE-----\n");
    let namespace = match &grant.scope {
        Scope::Namespaces(names) => &names[0],
        _ => "default",
    };
    let user = format!("{}@{cluster}", grant.name);
    let first = &gateways[0].node;
    let mut clusters = String::new();
    let mut contexts = String::new();
    for Gateway { node, address, .. } in gateways {
        let name = format!("\"{cluster}-{node}\"");
        clusters += &format!(
            "- name: {name}\n  cluster:\n    server: https://[{address}]:{GATEWAY_PORT}\n    \
             tls-server-name: {SERVER_NAME}\n    certificate-authority-data: {certificate}\n"
        );
        contexts += &format!(
            "- name: {name}\n  context:\n    cluster: {name}\n    user: {user}\n    namespace: \"{namespace}\"\n"
        );
    }
    format!(
        "{FILE_HEADER}{cluster}.yaml\napiVersion: v1\nkind: Config\ncurrent-context: \"{cluster}-{first}\"\n\
         clusters:\n{clusters}contexts:\n{contexts}users:\n- name: {user}\n  user:\n    token: {token}\n"
    )
}

/// Splits rendered files into names and contents. The text may come from a master, so no name leaves
/// the directory.
pub fn files(text: &str) -> impl Iterator<Item = (&str, &str)> {
    let files = text
        .split(FILE_HEADER)
        .filter_map(|file| file.split_once('\n'));
    files.filter(|(name, _)| {
        !name.contains('/') && (name.ends_with(".conf") || name.ends_with(".yaml"))
    })
}

/// What remote commands need from a kubeconfig.
pub struct Credentials {
    pub(crate) gateways: Vec<SocketAddr>,
    pub(crate) certificate: CertificateDer<'static>,
    pub(crate) token: String,
}

impl Credentials {
    /// Reads the output of [`kubeconfig`], also after kubectl has rewritten it. A file with other
    /// clusters or tokens is refused, so that no token goes to the wrong cluster.
    pub fn parse(kubeconfig: &str) -> Option<Credentials> {
        let values = |key: &str| {
            let lines = kubeconfig
                .lines()
                .filter_map(|line| line.trim().strip_prefix(key));
            let mut values: Vec<_> = lines.collect();
            values.dedup();
            values
        };
        let [token] = values("token: ").try_into().ok()?;
        let [pem] = values("certificate-authority-data: ").try_into().ok()?;
        let servers = values("server: https://").into_iter();
        let gateways: Option<Vec<_>> = servers.map(|server| server.parse().ok()).collect();
        Some(Credentials {
            gateways: gateways.filter(|gateways| !gateways.is_empty())?,
            certificate: CertificateDer::from_pem_slice(&BASE64_STANDARD.decode(pem).ok()?).ok()?,
            token: token.into(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{authority, grant, name};

    #[test]
    fn files_round_trip_and_merged_kubeconfig_is_refused() {
        let gateways = [("mars", "fd00::1"), ("venus", "fd00::2")].map(|(node, address)| Gateway {
            node: name(node),
            endpoints: vec!["home.test:51820".into(), "[2001:db8::1]:51820".into()],
            public_key: "key".into(),
            address: address.parse().unwrap(),
        });
        let cluster = "fifteen-letters";
        let grant = grant(9, Scope::Cluster);
        let render = |token| kubeconfig(cluster, &grant, &gateways, &authority(), token);
        let text =
            tunnels(cluster, &grant, &gateways, None) + &render("secret") + "### ../other.conf\n";
        let (names, contents): (Vec<_>, Vec<_>) = files(&text).unzip();
        assert_eq!(
            names,
            [
                "fifteen-lett-1.conf",
                "fifteen-lett-2.conf",
                "fifteen-letters.yaml"
            ]
        );
        assert!(contents[1].contains("Address = fd00::9/128"));
        assert!(contents[1].contains("\nEndpoint = home.test:51820\n# On a"));
        let credentials = Credentials::parse(contents[2]).unwrap();
        assert_eq!(
            (credentials.gateways.len(), &*credentials.token),
            (2, "secret")
        );
        assert!(Credentials::parse(&(render("secret") + &render("other"))).is_none());
    }
}

//! `hepto-node admin kubeconfig`: an admin kubeconfig for a computer that is not a node.

use std::fmt::{self, Display};
use std::fs;
use std::net::IpAddr;
use std::path::Path;
use std::process::ExitCode;
use std::str::FromStr;
use std::time::SystemTime;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use clap::Args;
use hepto_config::paths::RunDirectory;
use hepto_control::node_selection::{self, Target};
use hepto_control::state::RunRecord;
use hepto_control::terminal::{expect_root, print};
use hepto_diagnostic::{Diagnostic, diagnostic};
use hepto_k3s::api_target;
use hepto_k3s::argument::API_PORT;
use hepto_k3s::certificate_expiry::{DAY, Expiry};

use super::kubectl;

/// Arguments of `kubeconfig`.
#[derive(Debug, Args)]
pub struct KubeconfigArgs {
    #[command(flatten)]
    pub target: Target,
    /// A master's address as seen from that computer, such as grumpy.example.org or
    /// 203.0.113.7:16443; repeat for several masters
    #[arg(required = true, value_name = "SERVER")]
    pub servers: Vec<Server>,
}

/// A host and a port. The port defaults to that of the API server.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Server {
    host: String,
    port: u16,
}

/// The reason why an argument is not a [`Server`].
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum ParseServerError {
    #[error("write a name or an address without https://, as in grumpy.example.org")]
    Host,
    #[error("the port is not a number from 1 to 65535")]
    Port,
    #[error("there is no IPv6 address in the brackets")]
    Ipv6,
}

impl FromStr for Server {
    type Err = ParseServerError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let server = |host: &str, port| Server {
            host: host.to_owned(),
            port,
        };
        if text.contains('/') {
            return Err(ParseServerError::Host);
        }
        if let Ok(address) = text.trim_matches(['[', ']']).parse::<IpAddr>() {
            return Ok(server(&address.to_string(), API_PORT));
        }
        let (host, port) = match text.rsplit_once(':') {
            Some((host, port)) => (host, port.parse().ok().filter(|port| *port > 0)),
            None => (text, Some(API_PORT)),
        };
        let port = port.ok_or(ParseServerError::Port)?;
        if let Some(address) = host
            .strip_prefix('[')
            .and_then(|rest| rest.strip_suffix(']'))
        {
            let address: Result<IpAddr, _> = address.parse();
            let address = address.map_err(|_| ParseServerError::Ipv6)?;
            return Ok(server(&address.to_string(), port));
        }
        let is_label = |label: &str| {
            let is_allowed =
                |byte: u8| byte.is_ascii_alphanumeric() || byte == b'-' || byte == b'_';
            !label.is_empty() && label.bytes().all(is_allowed)
        };
        if !host
            .strip_suffix('.')
            .unwrap_or(host)
            .split('.')
            .all(is_label)
        {
            return Err(ParseServerError::Host);
        }
        Ok(server(host, port))
    }
}

impl Display for Server {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Server { host, port } = self;
        match host.contains(':') {
            true => write!(f, "[{host}]:{port}"),
            false => write!(f, "{host}:{port}"),
        }
    }
}

/// Prints the kubeconfig to stdout, and its expiry to stderr.
pub fn run(args: &KubeconfigArgs) -> anyhow::Result<ExitCode> {
    expect_root(diagnostic!(E_KUBECONFIG_ROOT))?;
    let node = node_selection::resolve_master(&args.target)?;
    // Fails on an agent, with an error that names a master.
    kubectl::server(&node)?;
    let credentials = Credentials::read(&node)?;
    let validity = credentials.validity(SystemTime::now())?;
    print(
        credentials
            .kubeconfig(&node.cluster, &args.servers)
            .as_bytes(),
    )?;
    eprintln!("{validity}");
    Ok(ExitCode::SUCCESS)
}

/// The cluster's CA and the admin's client certificate and key, each as base64-encoded PEM.
struct Credentials {
    ca: String,
    certificate: String,
    key: String,
    /// The earlier expiry of the two certificates.
    expiry: Expiry,
}

impl Credentials {
    fn read(node: &RunDirectory) -> Result<Credentials, Diagnostic> {
        let record = RunRecord::read(&node.path)
            .ok_or_else(|| diagnostic!(E_KUBECONFIG_READ::state, node = node.name()))?;
        let files = api_target::admin_credentials(&record.directory);
        let read = |path: &Path| -> Result<String, Diagnostic> {
            let text = fs::read(path);
            let text = text.map_err(|error| {
                diagnostic!(E_KUBECONFIG_READ::file, path = path.display(), error)
            })?;
            Ok(STANDARD.encode(text))
        };
        let expiry = |path: &Path| {
            Expiry::read(path)
                .ok_or_else(|| diagnostic!(E_KUBECONFIG_READ::certificate, path = path.display()))
        };
        Ok(Credentials {
            ca: read(&files.ca_file)?,
            certificate: read(&files.certificate)?,
            key: read(&files.key)?,
            expiry: std::cmp::min_by_key(
                expiry(&files.certificate)?,
                expiry(&files.ca_file)?,
                |expiry| expiry.not_after,
            ),
        })
    }

    /// Describes how long the kubeconfig is valid. Fails if a certificate has already expired.
    fn validity(&self, now: SystemTime) -> Result<String, Diagnostic> {
        let remaining = self.expiry.remaining(now);
        let date = self.expiry.date();
        if remaining.is_zero() {
            return Err(diagnostic!(
                E_KUBECONFIG_EXPIRED,
                path = self.expiry.file.display(),
                date
            ));
        }
        let days = remaining.as_secs() / DAY.as_secs();
        Ok(format!(
            "this kubeconfig expires on {date}, in {days} days: write a new one before then"
        ))
    }

    /// Renders the kubeconfig, with one context per server. It verifies the name `kubernetes`,
    /// which every master's certificate contains, so any address works.
    fn kubeconfig(&self, cluster: &str, servers: &[Server]) -> String {
        let Credentials {
            ca,
            certificate,
            key,
            expiry,
        } = self;
        let date = expiry.date();
        let mut clusters = String::new();
        let mut contexts = String::new();
        for server in servers {
            clusters += &format!(
                "- name: \"{server}\"\n  cluster:\n    server: \"https://{server}\"\n    tls-server-name: kubernetes\n    \
                 certificate-authority-data: {ca}\n"
            );
            contexts += &format!(
                "- name: \"{server}\"\n  context:\n    cluster: \"{server}\"\n    user: \"{cluster}\"\n"
            );
        }
        let first = servers.first().map(ToString::to_string).unwrap_or_default();
        format!(
            "# Expires on {date}.\napiVersion: v1\nkind: Config\ncurrent-context: \"{first}\"\nclusters:\n{clusters}contexts:\n{contexts}users:\n\
             - name: \"{cluster}\"\n  user:\n    client-certificate-data: {certificate}\n    client-key-data: {key}\n"
        )
    }
}

#[cfg(test)]
mod tests {
    use hepto_diagnostic::Code;

    use super::*;

    #[test]
    fn parses_server_name_or_address_with_optional_port() {
        let read = |text: &str| text.parse::<Server>().map(|server| server.to_string());
        for (input, expected) in [
            ("grumpy.example.org", "grumpy.example.org:6443"),
            ("grumpy.example.org.:443", "grumpy.example.org.:443"),
            ("192.0.2.7", "192.0.2.7:6443"),
            ("192.0.2.7:16443", "192.0.2.7:16443"),
            ("2001:db8::7", "[2001:db8::7]:6443"),
            ("[2001:db8::7]", "[2001:db8::7]:6443"),
            ("[2001:db8::7]:443", "[2001:db8::7]:443"),
        ] {
            assert_eq!(read(input).as_deref(), Ok(expected));
        }
        for invalid in [
            "",
            "https://grumpy:6443",
            "grumpy:0",
            "grumpy:api",
            "a b",
            "[grumpy]:1",
            "x\"y",
        ] {
            assert!(read(invalid).is_err(), "{invalid}");
        }
    }

    fn credentials() -> Credentials {
        let [ca, certificate, key] = ["QUJD", "REVG", "R0hJ"].map(str::to_owned);
        Credentials {
            ca,
            certificate,
            key,
            expiry: Expiry {
                file: "client-admin.crt".into(),
                not_after: SystemTime::UNIX_EPOCH + 21_000 * DAY,
            },
        }
    }

    #[test]
    fn reports_the_remaining_days_and_refuses_an_expired_certificate() {
        let credentials = credentials();
        let validity = |days: u32| credentials.validity(credentials.expiry.not_after - days * DAY);
        let text = validity(83).expect("still valid");
        assert!(text.contains("on 2027-07-01, in 83 days"), "{text}");
        assert_eq!(
            validity(0).expect_err("expired").code(),
            Code::E_KUBECONFIG_EXPIRED
        );
    }

    #[test]
    fn has_one_context_per_server_and_one_user() {
        let credentials = credentials();
        let servers = ["grumpy", "sleepy"].map(|name| name.parse().expect("valid server"));
        insta::assert_snapshot!(credentials.kubeconfig("dwarfs", &servers));
    }
}

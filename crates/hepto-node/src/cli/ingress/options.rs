//! Validates the options of `ingress enable`, and reads the files that they name.

use std::fs::File;
use std::io::{self, BufRead, IsTerminal, Read};
use std::path::Path;

use hepto_config::text_file;
use hepto_ddns::{Provider, check_url, is_valid_name, is_valid_token};
use hepto_diagnostic::{Diagnostic, diagnostic};
use hepto_ingress::commands::{Server, SetupChange, update_url};
use hepto_ingress::{Chart, Dns, Token};
use rustix::termios::{self, LocalModes, OptionalActions};
use zeroize::Zeroizing;

use super::args::EnableArgs;

/// Exceeds a system's whole CA bundle.
const MAX_FILE_BYTES: u64 = 512 << 10;

/// Validates `args`, and reads the files that they name.
///
/// # Errors
/// `E-INGRESS-OPTION`, which never quotes a secret or the path given for one.
pub fn read(args: &EnableArgs) -> Result<SetupChange, Diagnostic> {
    let mut names = Vec::new();
    for name in &args.names {
        let name = parse_name(name)?;
        if !names.contains(&name) {
            names.push(name);
        }
    }
    let acme = args.acme_server.as_deref().map(|url| {
        let ca_file = args.acme_ca_file.as_deref();
        server(
            url,
            "--acme-server",
            &["https://"],
            ca_file,
            "--acme-ca-file",
        )
    });
    let repo = args.chart_repo.as_deref().map(|url| {
        let ca_file = args.chart_ca_file.as_deref();
        server(
            url,
            "--chart-repo",
            &["https://", "http://"],
            ca_file,
            "--chart-ca-file",
        )
    });
    let mut options = SetupChange {
        names: (!names.is_empty()).then_some(names),
        email: args.email.as_deref().map(parse_email).transpose()?,
        dns: (args.provider.map(|kind| provider(kind, args).map(Some))).transpose()?,
        families: args.families.clone(),
        combine_addresses: args.combine_addresses,
        token: None,
        acme_server: acme.transpose()?,
        chart_repo: repo.transpose()?,
        chart_versions: chart_versions(args)?,
        ingress_class: args.ingress_class.clone(),
    };
    if let Some(path) = &args.token_file {
        options.token = Some(Token::new(read_secret(path, "--token-file")?.as_str()));
    } else if let Some(path) = &args.update_url_file {
        let url = read_secret(path, "--update-url-file")?;
        let invalid = || diagnostic!(E_INGRESS_OPTION::update_url);
        let (dns, token) = update_url::split(&url).ok_or_else(invalid)?;
        options.dns = Some(Some(dns));
        options.token = Some(token);
    } else if args.no_dns_updates {
        options.dns = Some(None);
        options.token = Some(Token::default());
    }
    Ok(options)
}

fn chart_versions(args: &EnableArgs) -> Result<Vec<(Chart, Option<String>)>, Diagnostic> {
    let mut versions = Vec::new();
    for (chart, version) in [
        (Chart::Traefik, &args.traefik_chart),
        (Chart::CertManager, &args.cert_manager_chart),
    ] {
        if let Some(version) = version {
            versions.push((chart, chart.parse_version(version)?));
        }
    }
    Ok(versions)
}

fn parse_name(text: &str) -> Result<String, Diagnostic> {
    let name = text.strip_suffix('.').unwrap_or(text).to_ascii_lowercase();
    if is_valid_name(&name) {
        return Ok(name);
    }
    // It may be an update URL, so leave out all that could hold its secret.
    let name = text.split_inclusive(['?', ':']).next().unwrap_or_default();
    Err(diagnostic!(E_INGRESS_OPTION::name, name))
}

fn parse_email(email: &str) -> Result<String, Diagnostic> {
    let (user, domain) = email.split_once('@').unwrap_or_default();
    let is_user = !user.is_empty() && user.chars().all(|c| c.is_ascii_graphic());
    if is_user && is_valid_name(&domain.to_ascii_lowercase()) {
        Ok(email.into())
    } else {
        Err(diagnostic!(E_INGRESS_OPTION::email, email))
    }
}

fn provider(kind: Provider, args: &EnableArgs) -> Result<Dns, Diagnostic> {
    let provider = kind.name();
    let required = |option| diagnostic!(E_INGRESS_OPTION::required, provider, option);
    match (kind, &args.username) {
        (Provider::Ovh | Provider::Dyndns2, None) => return Err(required("--username")),
        (_, None) => {}
        (Provider::Ovh | Provider::Dyndns2 | Provider::Url, Some(name))
            if !name.is_empty() && !name.contains(':') => {}
        (_, Some(_)) => return Err(diagnostic!(E_INGRESS_OPTION::username, provider)),
    }
    let url = args.url.as_deref().or(kind.default_url());
    let url = url.ok_or_else(|| required("--url"))?;
    check_url(url, kind, args.username.is_some())
        .map_err(|_| diagnostic!(E_INGRESS_OPTION::dns_url, provider))?;
    Ok(Dns {
        provider: provider.into(),
        url: url.into(),
        username: args.username.clone(),
        ..Dns::default()
    })
}

/// Each value comes with the name of its option.
fn server(
    url: &str,
    option: &str,
    schemes: &[&str],
    ca_file: Option<&Path>,
    ca_option: &str,
) -> Result<Server, Diagnostic> {
    let rest = schemes.iter().find_map(|scheme| url.strip_prefix(scheme));
    let host = rest
        .and_then(|rest| rest.split('/').next())
        .unwrap_or_default();
    let is_url =
        !host.is_empty() && !host.contains('@') && url.chars().all(|c| c.is_ascii_graphic());
    if !is_url && url != "default" {
        return Err(diagnostic!(E_INGRESS_OPTION::url, option));
    }
    Ok(Server {
        url: is_url.then(|| url.into()),
        ca: ca_file.map(|path| read_ca(path, ca_option)).transpose()?,
    })
}

fn read_ca(path: &Path, option: &str) -> Result<String, Diagnostic> {
    let bytes = File::open(path).and_then(read_limited);
    let bytes = bytes.map_err(|error| diagnostic!(E_INGRESS_OPTION::unreadable, option, error))?;
    // The bundle is stored in objects that are not Secrets.
    let is_bundle =
        |text: &&str| text.contains("-----BEGIN CERTIFICATE-----") && !text.contains("PRIVATE KEY");
    let text = str::from_utf8(&bytes).ok().filter(is_bundle);
    text.map(Into::into)
        .ok_or_else(|| diagnostic!(E_INGRESS_OPTION::ca, option))
}

fn read_secret(path: &Path, option: &str) -> Result<Zeroizing<String>, Diagnostic> {
    let bytes = if path != Path::new("-") {
        File::open(path).and_then(read_limited)
    } else if io::stdin().is_terminal() {
        prompt(option)
    } else {
        read_limited(io::stdin())
    };
    let bytes = bytes.map_err(|error| diagnostic!(E_INGRESS_OPTION::unreadable, option, error))?;
    let text = text_file::decode(&bytes).unwrap_or_default();
    let secret = text.trim();
    if !secret.is_empty() && is_valid_token(secret) {
        Ok(Zeroizing::new(secret.into()))
    } else {
        Err(diagnostic!(E_INGRESS_OPTION::secret, option))
    }
}

fn read_limited(file: impl Read) -> io::Result<Zeroizing<Vec<u8>>> {
    let mut bytes = Zeroizing::new(Vec::new());
    match file.take(MAX_FILE_BYTES).read_to_end(&mut bytes)? as u64 {
        MAX_FILE_BYTES => Err(io::ErrorKind::FileTooLarge.into()),
        _ => Ok(bytes),
    }
}

/// Reads one line from the terminal without echoing it.
fn prompt(option: &str) -> io::Result<Zeroizing<Vec<u8>>> {
    let stdin = io::stdin();
    let original = termios::tcgetattr(&stdin)?;
    let mut hidden = original.clone();
    hidden.local_modes.remove(LocalModes::ECHO);
    hidden.local_modes.insert(LocalModes::ECHONL);
    termios::tcsetattr(&stdin, OptionalActions::Now, &hidden)?;
    eprint!("Paste the value for {option} (it is not shown): ");
    let mut line = Zeroizing::new(Vec::new());
    let result = stdin.lock().read_until(b'\n', &mut line);
    termios::tcsetattr(&stdin, OptionalActions::Now, &original)?;
    result.map(|_| line)
}

#[cfg(test)]
mod tests {
    use std::fmt::Write;

    use clap::Parser;
    use hepto_diagnostic::Code;
    use hepto_ingress::Setup;

    use super::*;

    #[derive(Parser)]
    struct Command {
        #[command(flatten)]
        args: EnableArgs,
    }

    /// Runs the options on `setup`. A word `@TEXT` stands for a file with that text.
    fn enable(setup: &Setup, line: &str) -> Result<Setup, Diagnostic> {
        let directory = tempfile::tempdir().expect("a directory");
        let words = line.split_whitespace().enumerate().map(|(index, word)| {
            let Some(text) = word.strip_prefix('@') else {
                return word.into();
            };
            let path = directory.path().join(index.to_string());
            std::fs::write(&path, text.replace('|', "\n").replace('~', " ")).expect("a file");
            path.into_os_string()
        });
        let command = Command::try_parse_from(["enable".into()].into_iter().chain(words));
        read(&command.expect(line).args)?.apply(setup.clone())
    }

    #[test]
    fn omitted_options_keep_their_values() {
        let line = "Web.Example.org. example.org web.example.org --email a@example.org \
                    --provider desec --token-file @old| --acme-server https://ca.example/dir \
                    --acme-ca-file @-----BEGIN~CERTIFICATE----- --chart-repo http://charts.example";
        let first = enable(&Setup::default(), line).expect("valid options");
        assert_eq!(first.settings.names, ["web.example.org", "example.org"]);
        assert_eq!(first.token.expose(), "old");
        assert!(first.settings.acme.ca.is_some());
        assert_eq!(enable(&first, "").as_ref(), Ok(&first));

        let rotated = enable(&first, "--token-file @new").expect("a new token");
        assert_eq!(rotated.settings, first.settings);
        assert_eq!(rotated.token.expose(), "new");

        let line = "--no-dns-updates --acme-server default --chart-repo default";
        let Setup { settings, token } = enable(&first, line).expect("the defaults");
        assert_eq!((settings.dns, token.expose()), (None, ""));
        assert_eq!((settings.acme.server, settings.acme.ca), (None, None));
        assert_eq!(settings.chart_repo, None);
        assert_eq!(settings.names, first.settings.names);
    }

    #[test]
    fn family_options_are_kept_and_must_suit_the_provider() {
        let url = "a.org --update-url-file @https://dns.example/?token=x";
        let desec = "a.org --provider desec --token-file @x";
        let first = enable(&Setup::default(), &format!("{url}&ip={{ip}}")).expect("a URL");
        let set = enable(&first, "--families ipv4 --combine-addresses a.org").expect("options");
        for (line, families, is_combined) in [
            ("", "ipv4", true),
            (url, "ipv4", true),
            (desec, "ipv4", false),
            (
                "--families ipv4,ipv6 --combine-addresses=false",
                "ipv4,ipv6",
                false,
            ),
        ] {
            let dns = enable(&set, line).expect(line).settings.dns.expect(line);
            assert_eq!(dns.families.join(","), families, "{line}");
            assert_eq!(dns.combine_addresses, is_combined, "{line}");
        }
        for line in [
            "--families ipv4",
            "--combine-addresses",
            &format!("{desec} --combine-addresses"),
            &format!("{url} --families ipv6"),
        ] {
            let error = enable(&Setup::default(), line).expect_err(line);
            assert_eq!(error.code(), Code::E_DDNS_SETTING, "{line}");
        }
    }

    #[test]
    fn chart_version_stays_until_it_is_reset() {
        let line = "--traefik-chart 50.1.0 --cert-manager-chart 1.30.0";
        let first = enable(&Setup::default(), line).expect("valid versions");
        assert_eq!(first.settings.chart_versions["traefik"], "50.1.0");
        let reset = enable(&first, "--traefik-chart default").expect("the default");
        let remaining = [("cert-manager".into(), "v1.30.0".into())];
        assert_eq!(reset.settings.chart_versions, remaining.into());
    }

    #[test]
    fn invalid_options_are_explained_without_secrets() {
        let mut messages = String::new();
        for line in [
            "web",
            "https://dns.example/?token=s3cret",
            "--email nobody",
            "--provider desec --token-file @s3cret",
            "a.org --token-file @s3cret",
            "a.org --provider desec --token-file s3cret",
            "a.org --provider desec --token-file @s3cret|s3cret",
            "a.org --provider desec --token-file @|",
            "a.org --provider duckdns --token-file @s3cret",
            "a.org --provider ovh --token-file @s3cret",
            "a.org --provider ovh --token-file @x --username me:s3cret",
            "a.org --provider dyndns2 --token-file @s3cret --username me",
            "a.org --provider url --token-file @x --url https://dns.example/?t=s3cret",
            "a.org --update-url-file @http://dns.example/?token=s3cret",
            "a.org b.org --update-url-file @https://dns.example/?token=s3cret",
            "--acme-server http://ca.example/dir",
            "--chart-repo https://me:s3cret@charts.example",
            "--acme-server https://ca.example --acme-ca-file @-----BEGIN~CERTIFICATE-----|PRIVATE~KEY",
        ] {
            let error = enable(&Setup::default(), line).expect_err(line).to_string();
            assert!(!error.contains("s3cret"), "{error}");
            let _ = writeln!(messages, "$ {line}\n{error}");
        }
        insta::assert_snapshot!(messages);
    }
}

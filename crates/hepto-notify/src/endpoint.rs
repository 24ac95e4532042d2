//! The URL of a target. No error repeats any part of it.

use hepto_diagnostic::{Diagnostic, Exit, diagnostic};
use lettre::address::{Address, Envelope};
use percent_encoding::{AsciiSet, CONTROLS, percent_decode_str, utf8_percent_encode};
use ureq::http::Uri;

const MAX_URL_BYTES: usize = 2048;
/// What a password may contain and a URL may not, except for the characters that end the host.
#[rustfmt::skip]
const UNSAFE_IN_CREDENTIALS: &AsciiSet = &CONTROLS
    .add(b' ').add(b'"').add(b'<').add(b'>').add(b'\\').add(b'^').add(b'`')
    .add(b'{').add(b'|').add(b'}').add(b'[').add(b']');
const DISCORD_HOSTS: [&str; 4] = [
    "discord.com",
    "ptb.discord.com",
    "canary.discord.com",
    "discordapp.com",
];
const TELEGRAM_HOST: &str = "api.telegram.org";
const DELIMITERS: [char; 3] = ['/', '?', '#'];
const MALFORMED: &str = "it is malformed";
const BAD_HOST: &str = "its host or port is malformed";

/// A parsed URL.
pub struct Endpoint {
    pub(crate) protocol: Protocol,
    /// A name or an address, without brackets.
    pub(crate) host: String,
    pub(crate) port: u16,
    /// A user name with its password, or a token alone.
    pub(crate) credentials: Option<(String, Option<String>)>,
    /// Whether the connection uses TLS.
    pub is_encrypted: bool,
}

pub enum Protocol {
    Ntfy {
        url: String,
    },
    Webhook {
        url: String,
    },
    Discord {
        url: String,
    },
    Telegram {
        /// Without its query.
        url: String,
        /// They include `chat_id`.
        parameters: Vec<(String, String)>,
    },
    Matrix {
        server: String,
        room: String,
    },
    Smtp(Mail),
}

/// How to submit an email.
pub struct Mail {
    pub envelope: Envelope,
    pub implicit_tls: bool,
    /// The name for `EHLO`; `None` for an address literal.
    pub client_name: Option<String>,
}

impl Protocol {
    pub fn name(&self) -> &'static str {
        match self {
            Protocol::Ntfy { .. } => "ntfy",
            Protocol::Webhook { .. } => "webhook",
            Protocol::Matrix { .. } => "matrix",
            Protocol::Discord { .. } => "discord",
            Protocol::Telegram { .. } => "telegram",
            Protocol::Smtp(_) => "email",
        }
    }
}

impl Endpoint {
    /// Parses one of the forms in `docs/reference/notifications.md`.
    pub fn parse(url: &str) -> Result<Endpoint, Diagnostic> {
        let invalid = |reason| diagnostic!(E_NOTIFY_URL, reason).with_exit(Exit::Usage);
        parse(&Endpoint::normalize(url)).map_err(|reason| invalid(explain(url, reason)))
    }

    /// Percent-encodes the credentials. Earlier releases read only this form.
    pub(crate) fn normalize(url: &str) -> String {
        let (scheme, rest) = url.split_once("://").unwrap_or_default();
        let authority = rest.split(DELIMITERS).next().unwrap_or_default();
        let Some((credentials, _)) = authority.rsplit_once('@') else {
            return url.into();
        };
        let encoded = utf8_percent_encode(credentials, UNSAFE_IN_CREDENTIALS);
        format!("{scheme}://{encoded}{}", &rest[credentials.len()..])
    }
}

/// Replaces a vague reason if one character is the cause.
fn explain(url: &str, reason: &str) -> String {
    let (_, rest) = url.split_once("://").unwrap_or_default();
    let (authority, path) = rest.split_at(rest.find(DELIMITERS).unwrap_or(rest.len()));
    let is_cut_password = authority.contains(':') && path.contains('@');
    let is_unsafe = |character: &char| "\"<>\\^`{|}".contains(*character);
    let server = authority.rsplit('@').next().unwrap_or_default();
    let character = match reason {
        MALFORMED | BAD_HOST if is_cut_password => path.chars().next(),
        MALFORMED => server.chars().chain(path.chars()).find(is_unsafe),
        _ => None,
    };
    character.map_or(reason.into(), |character| {
        let code = u32::from(character);
        format!("it contains the character {character}; write it as %{code:02X}")
    })
}

fn parse(url: &str) -> Result<Endpoint, &'static str> {
    if url.len() > MAX_URL_BYTES || !url.bytes().all(|byte| byte.is_ascii_graphic()) {
        return Err("it must have at most 2048 ASCII characters, and no spaces");
    }
    // The alias of a Matrix room is not a fragment.
    let uri = url.replace("/#", "/%23").parse::<Uri>();
    let uri = uri.map_err(|_| MALFORMED)?;
    let (scheme, authority) = uri
        .scheme_str()
        .zip(uri.authority())
        .ok_or("it has no scheme")?;
    let (user, server) = authority
        .as_str()
        .rsplit_once('@')
        .unwrap_or(("", authority.as_str()));
    let host = authority.host();
    if host.is_empty() || (server != host && uri.port().is_none()) {
        return Err(BAD_HOST);
    }
    let (service, scheme) = scheme.split_once('+').unwrap_or(("", scheme));
    let (default_port, is_encrypted) = match (service, scheme) {
        ("" | "ntfy" | "matrix" | "discord" | "telegram", "https") => (443, true),
        ("" | "ntfy" | "matrix" | "discord" | "telegram", "http") => (80, false),
        ("", "smtps") => (465, true),
        ("", "smtp") => (587, true),
        ("plain", "smtp") => (25, false),
        _ => return Err("its scheme is not supported"),
    };
    let credentials = match user.split_once(':') {
        Some((name, password)) => Some((decode(name), Some(decode(password)))),
        None => (!user.is_empty()).then(|| (decode(user), None)),
    };
    let has_token = matches!(credentials, Some((_, None)));
    let path = uri.path_and_query().map_or("/", |path| path.as_str());
    let url = format!("{scheme}://{server}{path}");
    let protocol = match service {
        "plain" if credentials.is_some() => return Err("a password requires TLS"),
        _ if scheme.starts_with("smtp") && has_token => return Err("it has no password"),
        _ if scheme.starts_with("smtp") => smtp(&uri, is_encrypted)?,
        "matrix" if !has_token => return Err("it has no access token before the host"),
        "matrix" => matrix(&url)?,
        "discord" => Protocol::Discord { url },
        "" if DISCORD_HOSTS.contains(&host) && !uri.path().ends_with("/slack") => {
            discord(url, uri.path())?
        }
        "telegram" => telegram(&url)?,
        "" if host == TELEGRAM_HOST => telegram(&url)?,
        "" if !host.starts_with("ntfy.") => Protocol::Webhook { url },
        _ if uri.path().ends_with('/') => return Err("it does not end with a topic"),
        _ => Protocol::Ntfy { url },
    };
    Ok(Endpoint {
        protocol,
        host: host.trim_matches(['[', ']']).into(),
        port: uri.port_u16().unwrap_or(default_port),
        credentials,
        is_encrypted,
    })
}

fn matrix(url: &str) -> Result<Protocol, &'static str> {
    let (server, room) = url.rsplit_once('/').unwrap_or_default();
    let server = server.into();
    let room = decode(room);
    if !room.starts_with(['!', '#']) {
        return Err("it does not end with a room ID or alias");
    }
    Ok(Protocol::Matrix { server, room })
}

fn discord(url: String, path: &str) -> Result<Protocol, &'static str> {
    if !path.starts_with("/api/") || !path.contains("/webhooks/") {
        return Err("it is not a Discord webhook; copy one from the channel's integrations");
    }
    Ok(Protocol::Discord { url })
}

fn telegram(url: &str) -> Result<Protocol, &'static str> {
    let (url, query) = url.split_once('?').unwrap_or((url, ""));
    let pairs = query.split('&').filter_map(|pair| pair.split_once('='));
    let parameters: Vec<_> = pairs
        .map(|(key, value)| (decode(key), decode(value)))
        .collect();
    let has_chat = parameters
        .iter()
        .any(|(key, value)| key == "chat_id" && !value.is_empty());
    if !has_chat || !url.to_ascii_lowercase().ends_with("/sendmessage") {
        return Err("its host must be followed by /botTOKEN/sendMessage?chat_id=ID");
    }
    let url = url.into();
    Ok(Protocol::Telegram { url, parameters })
}

fn smtp(uri: &Uri, is_encrypted: bool) -> Result<Protocol, &'static str> {
    const USAGE: &str = "its host must be followed by ?from=ADDRESS&to=ADDRESS";
    let mut from = None;
    let mut to = Vec::new();
    let mut client_name = None;
    if uri.path() != "/" {
        return Err(USAGE);
    }
    for parameter in uri.query().ok_or(USAGE)?.split('&') {
        match parameter.split_once('=') {
            Some(("from", value)) => from = Some(address(value)?),
            Some(("to", value)) => to.push(address(value)?),
            Some(("ehlo", value)) => client_name = Some(host_name(value)?),
            _ => return Err(USAGE),
        }
    }
    let from = from.ok_or(USAGE)?;
    // Submission servers may refuse an address literal. Others may refuse their own domain.
    let domain = is_encrypted.then(|| from.domain().to_owned());
    Ok(Protocol::Smtp(Mail {
        client_name: client_name.or(domain),
        envelope: Envelope::new(Some(from), to).map_err(|_| USAGE)?,
        implicit_tls: uri.scheme_str() == Some("smtps"),
    }))
}

fn host_name(name: &str) -> Result<String, &'static str> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b".-".contains(&byte);
    let is_valid = !name.is_empty() && name.bytes().all(is_allowed);
    if !is_valid {
        return Err("ehlo= must be a host name");
    }
    Ok(name.into())
}

/// Accepts only addresses that need no quoting in a header. lettre's parser would link IDNA tables.
fn address(encoded: &str) -> Result<Address, &'static str> {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b".-_+='".contains(&byte);
    let is_valid = |part: &str| !part.is_empty() && part.bytes().all(is_plain);
    match decode(encoded).split_once('@') {
        Some((user, domain)) if is_valid(user) && is_valid(domain) => {
            Ok(Address::new_dangerous(user, domain))
        }
        _ => Err("an email address is malformed; repeat to= for each recipient"),
    }
}

fn decode(text: &str) -> String {
    percent_decode_str(text).decode_utf8_lossy().into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn documented_forms_parse() {
        for (url, expected) in [
            ("https://ntfy.example/topic", ("ntfy", "ntfy.example", 443)),
            ("ntfy+http://tk@[::1]:81/topic", ("ntfy", "::1", 81)),
            ("https://a.test/message?token=x", ("webhook", "a.test", 443)),
            (
                "matrix+https://t@a.test/#ops:a.test",
                ("matrix", "a.test", 443),
            ),
            (
                "https://discord.com/api/webhooks/1/t",
                ("discord", "discord.com", 443),
            ),
            (
                "https://discord.com/api/webhooks/1/t/slack",
                ("webhook", "discord.com", 443),
            ),
            (
                "https://api.telegram.org/bot1:t/sendMessage?chat_id=-1",
                ("telegram", "api.telegram.org", 443),
            ),
            ("matrix+https://t@a.test/!id", ("matrix", "a.test", 443)),
            (
                "smtps://a.test?from=a@b&to=c+d@e&to=f@g",
                ("email", "a.test", 465),
            ),
            (
                "plain+smtp://a.test?from=a@b&to=c@d",
                ("email", "a.test", 25),
            ),
        ] {
            let endpoint = parse(url).unwrap();
            assert_eq!(
                (endpoint.protocol.name(), &*endpoint.host, endpoint.port),
                expected
            );
        }
        let endpoint = parse("smtp://me@b:p%2F:@a.test?from=a@b&to=c@d").unwrap();
        assert_eq!(
            endpoint.credentials,
            Some(("me@b".into(), Some("p/:".into())))
        );
    }

    #[test]
    fn password_is_accepted_or_its_character_is_named() {
        for character in (' '..='~').chain(['é']) {
            let password = format!("x{character}y");
            let url = format!("smtp://me:{password}@a.test?from=a@b&to=c@d");
            match Endpoint::parse(&url) {
                Ok(endpoint) => {
                    assert_eq!(endpoint.credentials, Some(("me".into(), Some(password))));
                }
                Err(error) => {
                    assert!(DELIMITERS.contains(&character), "{character}: {error}");
                    let advice = format!("character {character}; write it as %");
                    assert!(error.message().contains(&advice), "{error}");
                }
            }
        }
    }

    #[test]
    fn invalid_urls_are_rejected() {
        for url in [
            "",
            "a.test/topic",
            "ftp://a.test/",
            "https://a.test:99999/",
            "https://a.test/\r\nX: y",
            "https://ntfy.example",
            "https://discord.com/channels/1/2",
            "https://api.telegram.org/bot1:t/sendMessage",
            "smtp://a.test?from=a@b&to=c@d&ehlo=a%0D%0A",
            "matrix+https://a.test/!id",
            "matrix+https://t@a.test/room",
            "smtp://a.test?to=c@d",
            "smtp://a.test?from=a@b",
            "smtp://me@a.test?from=a@b&to=c@d",
            "smtp://me:12/3@a.test?from=a@b&to=c@d",
            "smtp://a.test?from=a@b&to=c@d%0D%0ABcc:e",
            "plain+smtp://me:password@a.test?from=a@b&to=c@d",
        ] {
            assert!(parse(url).is_err(), "{url}");
        }
    }
}

//! Redacts secrets that are recognizable by their format: private keys, k3s and service account
//! tokens, and passwords in URLs and on command lines.

/// The replacement for a secret.
pub const HIDDEN: &str = "[hidden]";

/// Applies all patterns to `text`.
pub fn redact(text: &str) -> String {
    let text = redact_jwts(&redact_private_keys(text));
    redact_arguments(&redact_k3s_tokens(&redact_url_passwords(&text)))
}

/// Redacts PEM private keys (RFC 7468), even if a log has escaped their newlines as `\n`.
fn redact_private_keys(text: &str) -> String {
    const LABEL: &str = "PRIVATE KEY-----";
    let mut parts = text.split(LABEL);
    let mut redacted = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        redacted.push_str(LABEL);
        // The label appears twice: the key follows the first, and ordinary text follows the second.
        match part.split_once("-----END") {
            Some((_, rest)) => redacted.push_str(&format!("{HIDDEN}-----END{rest}")),
            None if redacted.rfind("-----BEGIN") > redacted.rfind("-----END") => {
                redacted.push_str(HIDDEN)
            }
            None => redacted.push_str(part),
        }
    }
    redacted
}

/// Redacts JSON Web Tokens (RFC 7519): three dot-separated base64 parts, starting with a JSON
/// object.
fn redact_jwts(text: &str) -> String {
    if !text.contains("eyJ") {
        return text.to_owned();
    }
    let is_token_char = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
    let words = text.split_inclusive(|c| !is_token_char(c));
    words
        .map(|word| {
            let token = word.trim_end_matches(|c| !is_token_char(c));
            if token.starts_with("eyJ") && token.matches('.').count() == 2 {
                word.replace(token, HIDDEN)
            } else {
                word.to_owned()
            }
        })
        .collect()
}

/// Redacts `scheme://user:password@host`, as in the URL of a mirror, a proxy or a datastore.
fn redact_url_passwords(text: &str) -> String {
    let mut parts = text.split("://");
    let mut redacted = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let is_delimiter = |c: char| c.is_whitespace() || "/?#\"'`<>".contains(c);
        let authority = part.split(is_delimiter).next().unwrap_or_default();
        redacted.push_str("://");
        match authority.rsplit_once('@') {
            Some((user, _)) if user.contains(':') => {
                redacted.push_str(HIDDEN);
                redacted.push_str(&part[user.len()..]);
            }
            _ => redacted.push_str(part),
        }
    }
    redacted
}

/// Redacts k3s join tokens (`K10<digest>::<user>:<password>`), including those of other clusters.
fn redact_k3s_tokens(text: &str) -> String {
    map_words(text, "::", |word| {
        let (head, rest) = word.split_once("::")?;
        let is_token = head
            .rsplit(|c: char| !c.is_ascii_alphanumeric())
            .next()?
            .starts_with("K10");
        if !is_token {
            return None;
        }
        let (user, password) = rest.split_once(':')?;
        let end = password
            .find(|c: char| !c.is_ascii_alphanumeric())
            .unwrap_or(password.len());
        Some(format!("{head}::{user}:{HIDDEN}{}", &password[end..]))
    })
}

/// Redacts arguments such as `--secret-key=value`, since programs log their command lines. File
/// paths are kept.
fn redact_arguments(text: &str) -> String {
    map_words(text, "=", |word| {
        let (name, value) = word.split_once('=')?;
        name.find("--").filter(|at| is_secret_name(&name[*at..]))?;
        let end = value
            .find(|c: char| c.is_whitespace() || "\"',]".contains(c))
            .unwrap_or(value.len());
        let is_plain =
            end == 0 || value.starts_with('/') || ["true", "false"].contains(&&value[..end]);
        (!is_plain).then(|| format!("{name}={HIDDEN}{}", &value[end..]))
    })
}

/// Replaces the words for which `replace_word` returns a value, and preserves the whitespace. Each of
/// them contains `marker`.
fn map_words(text: &str, marker: &str, replace_word: impl Fn(&str) -> Option<String>) -> String {
    if !text.contains(marker) {
        return text.to_owned();
    }
    text.split_inclusive(char::is_whitespace)
        .map(|word| replace_word(word).unwrap_or_else(|| word.to_owned()))
        .collect()
}

/// Returns whether a file or setting name suggests that it holds a secret.
pub fn is_secret_name(name: &str) -> bool {
    let name = name.to_lowercase();
    let words = [
        "key", "token", "password", "passwd", "psk", "secret", "auth",
    ];
    words.iter().any(|word| name.contains(word))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn redacts_secret_patterns_and_keeps_other_text() {
        for (text, expected) in [
            (
                "a\n-----BEGIN EC PRIVATE KEY-----\nMHcC\nAQ==\n-----END EC PRIVATE KEY-----\nb",
                "a\n-----BEGIN EC PRIVATE KEY-----[hidden]-----END EC PRIVATE KEY-----\nb",
            ),
            (
                r#"x="-----BEGIN PRIVATE KEY-----\nMHcC"#,
                r#"x="-----BEGIN PRIVATE KEY-----[hidden]"#,
            ),
            (
                "Bearer eyJhbGciOi.eyJpc3Mi.c2ln-_8\nnext",
                "Bearer [hidden]\nnext",
            ),
            ("eyJust.a word", "eyJust.a word"),
            (
                "from https://me:it@home@mirror.example/k3s and http://proxy:3128/",
                "from https://[hidden]@mirror.example/k3s and http://proxy:3128/",
            ),
            (
                "postgres://k3s:secret@db:5432/k3s, https://[fd00::1]:6443/x@y:z",
                "postgres://[hidden]@db:5432/k3s, https://[fd00::1]:6443/x@y:z",
            ),
            (
                "token=\"K10ab12::server:c0ffee\" K10ab12::node:x1 and std::fs::read: no",
                "token=\"K10ab12::server:[hidden]\" K10ab12::node:[hidden] and std::fs::read: no",
            ),
            (
                "k3s --etcd-s3-secret-key=abc --token-file=/etc/x [\"--vpn-auth=name=a\", \"--secrets-encryption=true\"] --v=2\n",
                "k3s --etcd-s3-secret-key=[hidden] --token-file=/etc/x [\"--vpn-auth=[hidden]\", \"--secrets-encryption=true\"] --v=2\n",
            ),
        ] {
            assert_eq!(redact(text), expected);
        }
    }
}

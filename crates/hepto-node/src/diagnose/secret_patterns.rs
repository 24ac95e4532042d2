//! Secrets that are told by their form alone, whoever wrote them down: private keys, the tokens of k3s and of service accounts,
//! passwords within addresses and on command lines.

/// What stands in a secret's place.
pub(super) const HIDDEN: &str = "[hidden]";

/// The text without them.
pub fn hide(text: &str) -> String {
    let text = without_tokens(&without_private_keys(text));
    without_arguments(&without_k3s_tokens(&without_passwords(&text)))
}

/// PEM (RFC 7468), also where a log has made `\n` of its line ends.
fn without_private_keys(text: &str) -> String {
    const LABEL: &str = "PRIVATE KEY-----";
    let mut parts = text.split(LABEL);
    let mut clean = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        clean.push_str(LABEL);
        // The label stands at both ends: behind the first comes the key, behind the second all else.
        match part.split_once("-----END") {
            Some((_, rest)) => clean.push_str(&format!("{HIDDEN}-----END{rest}")),
            None if clean.rfind("-----BEGIN") > clean.rfind("-----END") => clean.push_str(HIDDEN),
            None => clean.push_str(part),
        }
    }
    clean
}

/// JSON Web Tokens (RFC 7519): three parts of base64 with points between, of which the first is an object.
fn without_tokens(text: &str) -> String {
    let belongs = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
    let words = text.split_inclusive(|c| !belongs(c));
    words
        .map(|word| {
            let token = word.trim_end_matches(|c| !belongs(c));
            match token.starts_with("eyJ") && token.matches('.').count() == 2 {
                true => word.replace(token, HIDDEN),
                false => word.to_owned(),
            }
        })
        .collect()
}

/// `scheme://user:password@host`, as a mirror, a proxy or a datastore may be named.
fn without_passwords(text: &str) -> String {
    let mut parts = text.split("://");
    let mut clean = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let ends = |c: char| c.is_whitespace() || "/?#\"'`<>".contains(c);
        let authority = part.split(ends).next().unwrap_or_default();
        clean.push_str("://");
        match authority.rsplit_once('@') {
            Some((user, _)) if user.contains(':') => {
                clean.push_str(HIDDEN);
                clean.push_str(&part[user.len()..]);
            }
            _ => clean.push_str(part),
        }
    }
    clean
}

/// `K10` with a digest, `::`, a user and a password: what joins nodes to a k3s, perhaps another one's.
fn without_k3s_tokens(text: &str) -> String {
    each_word(text, |word| {
        let (head, rest) = word.split_once("::")?;
        let is_token = head
            .rsplit(|c: char| !c.is_ascii_alphanumeric())
            .next()?
            .starts_with("K10");
        let (user, password) = rest.split_once(':').filter(|_| is_token)?;
        let end = password
            .find(|c: char| !c.is_ascii_alphanumeric())
            .unwrap_or(password.len());
        Some(format!("{head}::{user}:{HIDDEN}{}", &password[end..]))
    })
}

/// `--secret-key=value`: programs tell in their logs how they were started. The path of a secret's file is none.
fn without_arguments(text: &str) -> String {
    each_word(text, |word| {
        let (name, value) = word.split_once('=')?;
        name.find("--").filter(|at| names_a_secret(&name[*at..]))?;
        let end = value
            .find(|c: char| c.is_whitespace() || "\"',]".contains(c))
            .unwrap_or(value.len());
        let is_plain =
            end == 0 || value.starts_with('/') || ["true", "false"].contains(&&value[..end]);
        (!is_plain).then(|| format!("{name}={HIDDEN}{}", &value[end..]))
    })
}

/// The text with some words changed; what is between them stays.
fn each_word(text: &str, change: impl Fn(&str) -> Option<String>) -> String {
    text.split_inclusive(char::is_whitespace)
        .map(|word| change(word).unwrap_or_else(|| word.to_owned()))
        .collect()
}

/// The name of a file or of a setting that holds a secret.
pub(super) fn names_a_secret(name: &str) -> bool {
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
    fn what_has_the_form_of_a_secret_is_hidden_and_the_rest_stays() {
        for (text, shown) in [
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
            assert_eq!(hide(text), shown);
        }
    }
}

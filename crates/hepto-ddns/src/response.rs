//! Interprets a provider's response. The body may echo the token, so only known return codes and
//! addresses are taken from it.

use std::net::Ipv4Addr;

use hepto_base::Seconds;
use serde::{Deserialize, Serialize};

use crate::provider::Provider;
use crate::retry::Failure;

/// The dyndns2 return codes after which a client must not retry by itself.
const FATAL_CODES: [&str; 9] = [
    "badauth", "nohost", "notfqdn", "numhost", "abuse", "badagent", "badsys", "!donator", "!yours",
];

/// Words that start an error message, or are the value of a status field.
const ERROR_WORDS: [&str; 11] = [
    "error",
    "err",
    "fail",
    "failed",
    "failure",
    "invalid",
    "denied",
    "forbidden",
    "unauthorized",
    "badip",
    "badparam",
];
const SUCCESS_WORDS: [&str; 6] = ["good", "nochg", "ok", "success", "updated", "unchanged"];
/// deSEC omits `Retry-After` only if requests were concurrent, which passes at once.
const CONFLICT_DELAY: Seconds = Seconds(5);

/// What a response without an error reveals about the update.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Receipt {
    /// The provider has published this IPv4 address.
    Address(Ipv4Addr),
    /// The provider reports success.
    Success,
    /// The body has an unknown format, and may be an error message.
    Unknown,
}

impl Receipt {
    /// The published IPv4 address, if the response names it.
    pub fn ipv4(self) -> Option<Ipv4Addr> {
        match self {
            Receipt::Address(address) => Some(address),
            Receipt::Success | Receipt::Unknown => None,
        }
    }
}

/// The relevant parts of an HTTP response.
pub(crate) struct Response {
    pub status: u16,
    /// The `Retry-After` header.
    pub retry_after: Option<Seconds>,
    pub body: String,
}

pub(crate) fn interpret(provider: Provider, response: &Response) -> Result<Receipt, Failure> {
    let body = response.body.trim_start_matches('\u{feff}');
    let mut words = body.split_whitespace().flat_map(|word| word.split(','));
    let code = words.next().unwrap_or_default().to_ascii_lowercase();
    let code = code.trim_end_matches(':');
    match (response.status, code) {
        (429, _) if provider == Provider::Desec => Err(Failure::RateLimited(
            response.retry_after.or(Some(CONFLICT_DELAY)),
        )),
        (429, _) => Err(Failure::RateLimited(response.retry_after)),
        _ if FATAL_CODES.contains(&code) => Err(Failure::Rejected(code.to_owned())),
        (401, _) => Err(Failure::Rejected("badauth".to_owned())),
        (300.., _) if response.retry_after.is_some() => {
            Err(Failure::RateLimited(response.retry_after))
        }
        (_, "911" | "dnserr") => Err(Failure::Unavailable),
        (_, "ko") => Err(Failure::Refused("KO".to_owned())),
        (200..=299, "good" | "nochg" | "ok") => match words.find_map(|word| word.parse().ok()) {
            // In dyndns2 this address means that the request was ignored.
            Some(Ipv4Addr::LOCALHOST) => Err(Failure::Refused("good 127.0.0.1".to_owned())),
            address => Ok(address.map_or(Receipt::Success, Receipt::Address)),
        },
        (status @ 200..=299, _) => match reports_success(body) {
            Some(false) => Err(Failure::Refused(format!("HTTP {status}: error"))),
            Some(true) if provider.is_generic() => Ok(Receipt::Success),
            None if provider == Provider::Url && code.is_empty() => Ok(Receipt::Success),
            None if provider == Provider::Url => Ok(Receipt::Unknown),
            _ => Err(Failure::Unexpected(status)),
        },
        (status @ 400..=499, _) if status != 408 => Err(Failure::Refused(format!("HTTP {status}"))),
        (status, _) => Err(Failure::Unexpected(status)),
    }
}

/// Recognizes common results in text, JSON and XML. A false error would stop a working setup, so
/// anything doubtful is `None`, and is left to the check of the record.
fn reports_success(body: &str) -> Option<bool> {
    let body = body.trim_start().to_ascii_lowercase();
    let words = body.split(|c: char| !c.is_ascii_alphanumeric());
    let words: Vec<&str> = words.filter(|word| !word.is_empty()).collect();
    let meaning = |word: &str| {
        let is_success = SUCCESS_WORDS.contains(&word);
        (is_success || ERROR_WORDS.contains(&word)).then_some(is_success)
    };
    let field = |pair: &[&str]| match *pair {
        ["success" | "ok", value] => value.parse().ok(),
        ["status" | "result", value] => meaning(value),
        // Namecheap.
        ["errcount", count] => count.parse().ok().map(|count: u32| count == 0),
        _ => None,
    };
    words.windows(2).find_map(field).or(match words[..] {
        // FreeDNS.
        ["error", "address", .., "has", "not", "changed"] => Some(true),
        // The first word is the name of a field.
        _ if body.starts_with(['{', '[', '<']) => None,
        [] | [_, "0" | "none" | "false", ..] | [_, "code", "0", ..] => None,
        ["address" | "addresses", word, ..] | [word, ..] => meaning(word),
    })
}

#[cfg(test)]
mod tests {
    use hepto_base::Seconds;

    use super::*;

    type Outcome = Result<Receipt, Failure>;
    const PUBLISHED: Outcome = Ok(Receipt::Address(Ipv4Addr::new(192, 0, 2, 1)));

    fn check(provider: Provider, cases: &[(u16, Option<u64>, &str, Outcome)]) {
        for (status, retry_after, body, expected) in cases.iter().cloned() {
            let response = Response {
                status,
                retry_after: retry_after.map(Seconds),
                body: body.to_owned(),
            };
            assert_eq!(interpret(provider, &response), expected, "{status} {body}");
        }
    }

    fn rejected(code: &str) -> Outcome {
        Err(Failure::Rejected(code.into()))
    }

    fn refused(reason: &str) -> Outcome {
        Err(Failure::Refused(reason.into()))
    }

    #[test]
    fn desec_responses() {
        let cases = [
            (200, None, "good", Ok(Receipt::Success)),
            (401, None, "badauth", rejected("badauth")),
            (401, None, "Invalid token.", rejected("badauth")),
            (404, None, "nohost", rejected("nohost")),
            (400, None, "{}", refused("HTTP 400")),
            (
                429,
                Some(50),
                "",
                Err(Failure::RateLimited(Some(Seconds(50)))),
            ),
            (429, None, "", Err(Failure::RateLimited(Some(Seconds(5))))),
            (
                503,
                Some(9),
                "",
                Err(Failure::RateLimited(Some(Seconds(9)))),
            ),
            (502, None, "<html>", Err(Failure::Unexpected(502))),
        ];
        check(Provider::Desec, &cases);
    }

    #[test]
    fn ovh_and_dyndns2_responses() {
        let cases = [
            (200, None, "good 192.0.2.1\n", PUBLISHED),
            (200, None, "nochg 192.0.2.1\r\n", PUBLISHED),
            (200, None, "good 192.0.2.1,2001:db8::1", PUBLISHED),
            (429, None, "", Err(Failure::RateLimited(None))),
            (200, None, "good 2001:db8::1", Ok(Receipt::Success)),
            (200, None, "good 127.0.0.1", refused("good 127.0.0.1")),
            (200, None, "nohost\n", rejected("nohost")),
            (200, None, "badsys", rejected("badsys")),
            (200, None, "abuse", rejected("abuse")),
            (200, None, "911", Err(Failure::Unavailable)),
            (200, None, "<html>", Err(Failure::Unexpected(200))),
            (200, None, "", Err(Failure::Unexpected(200))),
            (302, None, "", Err(Failure::Unexpected(302))),
        ];
        check(Provider::Ovh, &cases);
        check(Provider::Dyndns2, &cases);
    }

    #[test]
    fn duckdns_responses() {
        let cases = [
            (200, None, "OK", Ok(Receipt::Success)),
            (200, None, "OK\n192.0.2.1\n\nUPDATED", PUBLISHED),
            (
                200,
                None,
                "OK\n\n2001:db8::1\nNOCHANGE",
                Ok(Receipt::Success),
            ),
            (200, None, "KO", refused("KO")),
        ];
        check(Provider::DuckDns, &cases);
    }

    #[test]
    fn update_url_succeeds_unless_it_reports_an_error() {
        let cases = [
            (200, None, "addresses updated", Ok(Receipt::Success)),
            (204, None, "", Ok(Receipt::Success)),
            (200, None, "badauth", rejected("badauth")),
            (403, None, "bad token abc", refused("HTTP 403")),
        ];
        check(Provider::Url, &cases);
    }

    #[test]
    fn body_of_http_200_is_an_error_only_if_that_is_certain() {
        let errors = [
            "ERROR: Unable to locate this record",
            "Error: wrong key, so the record has not changed",
            "Invalid token s3cret",
            r#"{"success": false}"#,
            r#"{"id":1,"status":"ERROR"}"#,
            "<response><ErrCount>1</ErrCount></response>",
        ];
        let successes = [
            "ERROR: Address 192.0.2.1 has not changed.",
            "Updated a.example to 192.0.2.1 in 0.029 seconds",
            r#"{"errors":[],"success":true}"#,
            "<response><ErrCount>0</ErrCount><errors /></response>",
        ];
        let unknown = [
            "Jeton inconnu",
            "Updated 0 hosts",
            "error=0",
            r#"{"error":""}"#,
        ];
        for (bodies, expected) in [
            (&errors[..], refused("HTTP 200: error")),
            (&successes[..], Ok(Receipt::Success)),
            (&unknown[..], Ok(Receipt::Unknown)),
        ] {
            for body in bodies {
                check(Provider::Url, &[(200, None, body, expected.clone())]);
            }
        }
    }
}

//! Interprets a provider's response. The body may echo the token, so only known return codes,
//! addresses and a redacted excerpt are taken from it.

use std::net::Ipv4Addr;

use hepto_base::Seconds;
use serde::{Deserialize, Serialize};

use crate::excerpt::excerpt;
use crate::provider::Provider;
use crate::redaction::Redactor;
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

pub(crate) fn interpret(
    provider: Provider,
    response: &Response,
    redactor: &Redactor,
) -> Result<Receipt, Failure> {
    let body = response.body.trim_start_matches('\u{feff}');
    let mut words = body.split_whitespace().flat_map(|word| word.split(','));
    let code = words.next().unwrap_or_default().to_ascii_lowercase();
    let code = code.trim_end_matches(':');
    let reason = |summary: &str| explain(summary, &excerpt(body, redactor));
    let unexpected = || Failure::unexpected(response.status, &excerpt(body, redactor));
    match (response.status, code) {
        (429, _) if provider == Provider::Desec => Err(Failure::RateLimited(
            response.retry_after.or(Some(CONFLICT_DELAY)),
        )),
        (429, _) => Err(Failure::RateLimited(response.retry_after)),
        _ if FATAL_CODES.contains(&code) => Err(Failure::Rejected(reason(code))),
        (401, _) => Err(Failure::Rejected(reason("badauth"))),
        (300.., _) if response.retry_after.is_some() => {
            Err(Failure::RateLimited(response.retry_after))
        }
        (_, "911" | "dnserr") => Err(Failure::Unavailable),
        (_, "ko") => Err(Failure::Refused(reason("KO"))),
        (200..=299, "good" | "nochg" | "ok") => match words.find_map(|word| word.parse().ok()) {
            // In dyndns2 this address means that the request was ignored.
            Some(Ipv4Addr::LOCALHOST) => Err(Failure::Refused("good 127.0.0.1".to_owned())),
            address => Ok(address.map_or(Receipt::Success, Receipt::Address)),
        },
        (status @ 200..=299, _) => match reports_success(body) {
            Some(false) => Err(Failure::Refused(reason(&format!("HTTP {status}")))),
            Some(true) if provider.is_generic() => Ok(Receipt::Success),
            None if provider == Provider::Url && code.is_empty() => Ok(Receipt::Success),
            None if provider == Provider::Url => Ok(Receipt::Unknown),
            _ => Err(unexpected()),
        },
        (status @ 400..=499, _) if status != 408 => {
            Err(Failure::Refused(reason(&format!("HTTP {status}"))))
        }
        _ => Err(unexpected()),
    }
}

/// Appends the provider's explanation to a return code or status, without repeating that code.
pub(crate) fn explain(summary: &str, excerpt: &str) -> String {
    let (first, rest) = excerpt.split_once([' ', ':', ',']).unwrap_or((excerpt, ""));
    let explanation = if first.eq_ignore_ascii_case(summary) {
        rest.trim_start()
    } else {
        excerpt
    };
    if explanation.is_empty() {
        summary.to_owned()
    } else {
        format!("{summary}: {explanation}")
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
    use crate::Settings;

    type Outcome = Result<Receipt, Failure>;
    const PUBLISHED: Outcome = Ok(Receipt::Address(Ipv4Addr::new(192, 0, 2, 1)));

    fn check(provider: Provider, cases: &[(u16, Option<u64>, &str, Outcome)]) {
        let redactor = Redactor::new(&Settings::example(provider), "s3cr3t");
        for (status, retry_after, body, expected) in cases.iter().cloned() {
            let response = Response {
                status,
                retry_after: retry_after.map(Seconds),
                body: body.to_owned(),
            };
            assert_eq!(
                interpret(provider, &response, &redactor),
                expected,
                "{status} {body}"
            );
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
            (
                401,
                None,
                "Invalid token.",
                rejected("badauth: Invalid token."),
            ),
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
            (502, None, "<html>", Err(Failure::unexpected(502, ""))),
        ];
        check(Provider::Desec, &cases);
    }

    #[test]
    fn desec_validation_error_is_shown_once() {
        let conflict = "- non_field_errors:\n  - 'RRset with conflicting type present: database \
                        (CNAME). (No other RRsets are allowed\n    alongside CNAME.)'\n";
        let reason = "HTTP 400: RRset with conflicting type present: database (CNAME). \
                      (No other RRsets are allowed alongside CNAME.)";
        for body in [conflict.repeat(2), format!("{conflict}- {{}}\n")] {
            check(Provider::Desec, &[(400, None, &body, refused(reason))]);
        }
    }

    #[test]
    fn explanation_does_not_change_which_failures_concern_a_name() {
        assert!(Failure::Rejected(explain("nohost", "no such name")).may_concern_a_name());
        assert!(!Failure::Rejected(explain("badauth", "nohost")).may_concern_a_name());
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
            (
                200,
                None,
                "NOHOST: no such name",
                rejected("nohost: no such name"),
            ),
            (
                200,
                None,
                "Jeton s3cr3t inconnu",
                Err(Failure::unexpected(200, "Jeton [redacted] inconnu")),
            ),
            (200, None, "badsys", rejected("badsys")),
            (200, None, "abuse", rejected("abuse")),
            (200, None, "911", Err(Failure::Unavailable)),
            (200, None, "<html>", Err(Failure::unexpected(200, ""))),
            (200, None, "", Err(Failure::unexpected(200, ""))),
            (302, None, "", Err(Failure::unexpected(302, ""))),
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
            (
                200,
                None,
                "KO\nno such domain",
                refused("KO: no such domain"),
            ),
        ];
        check(Provider::DuckDns, &cases);
    }

    #[test]
    fn update_url_succeeds_unless_it_reports_an_error() {
        let cases = [
            (200, None, "addresses updated", Ok(Receipt::Success)),
            (204, None, "", Ok(Receipt::Success)),
            (200, None, "badauth", rejected("badauth")),
            (
                403,
                None,
                "bad token s3cr3t",
                refused("HTTP 403: bad token [redacted]"),
            ),
        ];
        check(Provider::Url, &cases);
    }

    #[test]
    fn body_of_http_200_is_an_error_only_if_that_is_certain() {
        let errors = [
            (
                "ERROR: Unable to locate this record",
                ": ERROR: Unable to locate this record",
            ),
            (
                "Error: the record has not changed",
                ": Error: the record has not changed",
            ),
            ("Invalid token s3cr3t", ": Invalid token [redacted]"),
            (r#"{"success": false}"#, ""),
            (r#"{"id":1,"status":"ERROR"}"#, ": ERROR"),
            (
                "<r><ErrCount>1</ErrCount><Err1>No domain</Err1></r>",
                ": 1 No domain",
            ),
        ];
        for (body, explanation) in errors {
            let expected = refused(&format!("HTTP 200{explanation}"));
            check(Provider::Url, &[(200, None, body, expected)]);
        }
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
            (&successes[..], Ok(Receipt::Success)),
            (&unknown[..], Ok(Receipt::Unknown)),
        ] {
            for body in bodies {
                check(Provider::Url, &[(200, None, body, expected.clone())]);
            }
        }
    }
}

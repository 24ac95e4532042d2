//! Reads the validity period of a certificate.

use std::ops::Range;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use yasna::tags::TAG_UTCTIME;
use yasna::{ASN1Result, BERReader, Tag};

/// Returns `notBefore..notAfter` of a DER `Certificate` (RFC 5280 §4.1), or `None` if it is
/// malformed.
pub fn validity(der: &[u8]) -> Option<Range<SystemTime>> {
    yasna::parse_der(der, read_validity).ok()
}

fn read_validity(certificate: BERReader<'_, '_>) -> ASN1Result<Range<SystemTime>> {
    certificate.read_sequence(|certificate| {
        let validity = certificate.next().read_sequence(|fields| {
            fields.read_optional(|version| {
                version.read_tagged(Tag::context(0), |version| version.read_u8())
            })?;
            for _ in ["serialNumber", "signature", "issuer"] {
                fields.next().read_der()?;
            }
            let validity = fields
                .next()
                .read_sequence(|times| Ok(time(times.next())?..time(times.next())?))?;
            while fields.read_optional(|field| field.read_der())?.is_some() {}
            Ok(validity)
        })?;
        for _ in ["signatureAlgorithm", "signatureValue"] {
            certificate.next().read_der()?;
        }
        Ok(validity)
    })
}

/// A `Time`: UTCTime until 2049, GeneralizedTime afterwards.
fn time(reader: BERReader<'_, '_>) -> ASN1Result<SystemTime> {
    let seconds = match reader.lookahead_tag()? {
        TAG_UTCTIME => reader.read_utctime()?.datetime().unix_timestamp(),
        _ => reader.read_generalized_time()?.datetime().unix_timestamp(),
    };
    Ok(UNIX_EPOCH + Duration::from_secs(seconds.try_into().unwrap_or(0)))
}

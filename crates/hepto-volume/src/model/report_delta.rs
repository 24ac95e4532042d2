//! The part of a report that a master lacks. It travels as JSON, deflated, in Base64.

use std::io::{self, Read, Write};

use base64::prelude::{BASE64_STANDARD, Engine};
use flate2::Compression;
use flate2::read::DeflateDecoder;
use flate2::write::DeflateEncoder;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de, ser};

use super::report::Report;

/// As for a whole report, which must fit into one frame.
const MAX_JSON_BYTES: u64 = 4 << 20;

/// A report without its unchanged volumes. It neither adds nor removes a volume.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReportDelta(pub Report);

impl ReportDelta {
    /// Returns the whole report, given the one that the request has named as known.
    pub fn apply(self, known: Report) -> Report {
        let mut report = self.0;
        let changed = std::mem::replace(&mut report.volumes, known.volumes);
        for (id, volume) in changed {
            report.volumes.entry(id).and_modify(|old| *old = volume);
        }
        report
    }

    fn encode(&self) -> io::Result<String> {
        let mut encoder = DeflateEncoder::new(Vec::new(), Compression::new(3));
        encoder.write_all(&serde_json::to_vec(&self.0)?)?;
        Ok(BASE64_STANDARD.encode(encoder.finish()?))
    }

    fn decode(text: &str) -> io::Result<ReportDelta> {
        let compressed = BASE64_STANDARD.decode(text).map_err(io::Error::other)?;
        let mut json = Vec::new();
        DeflateDecoder::new(compressed.as_slice())
            .take(MAX_JSON_BYTES)
            .read_to_end(&mut json)?;
        Ok(ReportDelta(serde_json::from_slice(&json)?))
    }
}

impl Serialize for ReportDelta {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&self.encode().map_err(ser::Error::custom)?)
    }
}

impl<'de> Deserialize<'de> for ReportDelta {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Self::decode(&String::deserialize(deserializer)?).map_err(de::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delta_cannot_expand_beyond_a_whole_report() {
        for (length, is_valid) in [(100, true), (MAX_JSON_BYTES as usize, false)] {
            let mut report = Report::default();
            report.usage.insert("a".repeat(length), Default::default());
            let text = ReportDelta(report).encode().unwrap();
            assert_eq!(ReportDelta::decode(&text).is_ok(), is_valid);
        }
    }
}

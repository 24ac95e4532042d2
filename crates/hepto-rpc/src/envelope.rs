//! The JSON object that names a request or a response: `{NAME: BODY}`.

use std::collections::BTreeMap;

use serde::de::{DeserializeOwned, Error as _, MapAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::value::RawValue;

use crate::{Error, compat};

/// A message whose body is not decoded yet.
#[derive(Debug)]
pub struct Envelope {
    /// The name of its rule.
    pub name: String,
    pub(crate) body: Box<RawValue>,
}

impl Envelope {
    /// Decodes the body.
    pub fn decode<T: DeserializeOwned>(&self) -> Result<T, Error> {
        if self.name == compat::ERROR_KEY {
            return Err(Error::Rejected(serde_json::from_str(self.body.get())?));
        }
        Ok(serde_json::from_str(self.body.get())?)
    }
}

pub(crate) fn wrap(name: &'static str, body: impl Serialize) -> impl Serialize {
    BTreeMap::from([(name, body)])
}

impl<'de> Deserialize<'de> for Envelope {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(OneEntry)
    }
}

/// Reads one entry, so that a peer cannot fill the memory with many.
struct OneEntry;

impl<'de> Visitor<'de> for OneEntry {
    type Value = Envelope;

    fn expecting(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str("an object with one key")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Envelope, A::Error> {
        let entry = map.next_entry()?;
        let (name, body) = entry.ok_or_else(|| A::Error::invalid_length(0, &self))?;
        Ok(Envelope { name, body })
    }
}

//! Values with their spans, and those that have several notations.

use std::borrow::Cow;
use std::fmt;
use std::ops::Range;

use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::Deserialize;
use serde::de::{self, Deserializer, MapAccess, Visitor};

/// A value with its location in the file.
#[derive(Debug, Deserialize)]
#[serde(transparent)]
pub struct Spanned<T>(toml::Spanned<T>);

impl<T> Spanned<T> {
    /// Returns the value without its span.
    pub fn get_ref(&self) -> &T {
        self.0.get_ref()
    }

    /// Returns the byte range in the file.
    pub fn span(&self) -> Range<usize> {
        self.0.span()
    }
}

/// Uses the schema of `T`: the span is not part of the file.
impl<T: JsonSchema> JsonSchema for Spanned<T> {
    fn inline_schema() -> bool {
        true
    }

    fn schema_name() -> Cow<'static, str> {
        T::schema_name()
    }

    fn json_schema(generator: &mut SchemaGenerator) -> Schema {
        T::json_schema(generator)
    }
}

/// A string with its location in the file.
pub type Text = Spanned<String>;

/// `limits.bandwidth`: one rate for both directions, or `{ up = "…", down = "…" }`.
#[derive(Debug)]
pub struct BandwidthValue {
    /// Egress rate.
    pub up: Option<String>,
    /// Ingress rate.
    pub down: Option<String>,
}

impl JsonSchema for BandwidthValue {
    fn schema_name() -> Cow<'static, str> {
        "Bandwidth".into()
    }

    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        let rate = json_schema!({ "type": "string" });
        json_schema!({ "anyOf": [
            rate,
            { "type": "object", "properties": { "up": rate, "down": rate }, "additionalProperties": false },
        ]})
    }
}

impl<'de> Deserialize<'de> for BandwidthValue {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct ValueVisitor;
        impl<'de> Visitor<'de> for ValueVisitor {
            type Value = BandwidthValue;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a rate or { up = \"RATE\", down = \"RATE\" }")
            }

            fn visit_str<E: de::Error>(self, rate: &str) -> Result<Self::Value, E> {
                Ok(BandwidthValue {
                    up: Some(rate.to_owned()),
                    down: Some(rate.to_owned()),
                })
            }

            fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
                let mut up = None;
                let mut down = None;
                while let Some(key) = map.next_key::<String>()? {
                    match key.as_str() {
                        "up" => up = Some(map.next_value()?),
                        "down" => down = Some(map.next_value()?),
                        _ => return Err(de::Error::invalid_type(de::Unexpected::Map, &self)),
                    }
                }
                Ok(BandwidthValue { up, down })
            }
        }
        deserializer.deserialize_any(ValueVisitor)
    }
}

/// `mesh.relay`: a boolean or a string.
#[derive(Debug)]
pub enum RelayValue {
    /// Relaying is on or off.
    Bool(bool),
    /// `"auto"` or a rate.
    Text(String),
}

impl JsonSchema for RelayValue {
    fn schema_name() -> Cow<'static, str> {
        "Relay".into()
    }

    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        json_schema!({ "type": ["boolean", "string"] })
    }
}

impl<'de> Deserialize<'de> for RelayValue {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct ValueVisitor;
        impl Visitor<'_> for ValueVisitor {
            type Value = RelayValue;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("true, false or a rate")
            }

            fn visit_bool<E: de::Error>(self, enabled: bool) -> Result<Self::Value, E> {
                Ok(RelayValue::Bool(enabled))
            }

            fn visit_str<E: de::Error>(self, value: &str) -> Result<Self::Value, E> {
                Ok(RelayValue::Text(value.to_owned()))
            }
        }
        deserializer.deserialize_any(ValueVisitor)
    }
}

/// `network.lan_access`: a boolean or a list.
#[derive(Debug)]
pub enum LanAccessValue {
    /// `true`.
    All,
    /// Addresses and prefixes, not yet parsed. `false` is an empty list.
    Only(Vec<Text>),
}

impl JsonSchema for LanAccessValue {
    fn schema_name() -> Cow<'static, str> {
        "LanAccess".into()
    }

    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        json_schema!({ "anyOf": [{ "type": "boolean" }, { "type": "array", "items": { "type": "string" } }] })
    }
}

impl<'de> Deserialize<'de> for LanAccessValue {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct ValueVisitor;
        impl<'de> Visitor<'de> for ValueVisitor {
            type Value = LanAccessValue;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("true, false or a list such as [\"192.168.1.20\"]")
            }

            fn visit_bool<E: de::Error>(self, is_allowed: bool) -> Result<Self::Value, E> {
                if is_allowed {
                    return Ok(LanAccessValue::All);
                }
                Ok(LanAccessValue::Only(Vec::new()))
            }

            fn visit_seq<A: de::SeqAccess<'de>>(self, list: A) -> Result<Self::Value, A::Error> {
                Vec::deserialize(de::value::SeqAccessDeserializer::new(list))
                    .map(LanAccessValue::Only)
            }
        }
        deserializer.deserialize_any(ValueVisitor)
    }
}

/// The `network.addresses` entry that enables autoconfiguration from router advertisements.
pub const AUTO: &str = "auto";

/// Schema of the values that [`list_or_auto`] accepts.
pub(super) struct ListOrAuto;

impl JsonSchema for ListOrAuto {
    fn inline_schema() -> bool {
        true
    }

    fn schema_name() -> Cow<'static, str> {
        "ListOrAuto".into()
    }

    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        json_schema!({ "anyOf": [{ "const": AUTO }, { "type": "array", "items": { "type": "string" } }] })
    }
}

pub(super) fn list_or_auto<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Option<Vec<Text>>, D::Error> {
    struct ValueVisitor;
    impl<'de> Visitor<'de> for ValueVisitor {
        type Value = Vec<Text>;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("a sequence")
        }

        fn visit_str<E: de::Error>(self, value: &str) -> Result<Self::Value, E> {
            match value {
                AUTO => Ok(vec![Spanned(toml::Spanned::new(0..0, value.to_owned()))]),
                other => Err(E::invalid_type(de::Unexpected::Str(other), &self)),
            }
        }

        fn visit_seq<A: de::SeqAccess<'de>>(self, list: A) -> Result<Self::Value, A::Error> {
            Vec::deserialize(de::value::SeqAccessDeserializer::new(list))
        }
    }
    deserializer.deserialize_any(ValueVisitor).map(Some)
}

/// An entry of `network.gateways`: an address, or `{ via = "…", onlink = true }`.
#[derive(Debug)]
pub struct GatewayValue {
    /// The gateway's address, not yet parsed.
    pub via: String,
    /// Whether the gateway is directly reachable although it is outside every prefix.
    pub onlink: bool,
}

impl JsonSchema for GatewayValue {
    fn schema_name() -> Cow<'static, str> {
        "Gateway".into()
    }

    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        let via = json_schema!({ "type": "string" });
        json_schema!({ "anyOf": [
            via,
            {
                "type": "object",
                "properties": { "via": via, "onlink": { "type": "boolean" } },
                "required": ["via"],
                "additionalProperties": false,
            },
        ]})
    }
}

impl<'de> Deserialize<'de> for GatewayValue {
    // `untagged` would lose both the span and the reason of an error.
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct ValueVisitor;
        impl<'de> Visitor<'de> for ValueVisitor {
            type Value = GatewayValue;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("an address or { via = \"ADDRESS\", onlink = true }")
            }

            fn visit_str<E: de::Error>(self, via: &str) -> Result<Self::Value, E> {
                Ok(GatewayValue {
                    via: via.to_owned(),
                    onlink: false,
                })
            }

            fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
                let mut via = None;
                let mut onlink = false;
                while let Some(key) = map.next_key::<String>()? {
                    match key.as_str() {
                        "via" => via = Some(map.next_value()?),
                        "onlink" => onlink = map.next_value()?,
                        _ => return Err(de::Error::invalid_type(de::Unexpected::Map, &self)),
                    }
                }
                let via = via.ok_or_else(|| de::Error::invalid_type(de::Unexpected::Map, &self))?;
                Ok(GatewayValue { via, onlink })
            }
        }
        deserializer.deserialize_any(ValueVisitor)
    }
}

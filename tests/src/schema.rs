//! Validates JSON output against the published schemas (`docs/reference/schema/`).
//!
//! Supports only the JSON Schema 2020-12 keywords that our schemas use, and panics on any other, so
//! nothing passes by being ignored. A complete validator would add 30 crates to every test build.

use std::fs;
use std::path::Path;

use serde_json::{Map, Value};

/// Keywords that do not affect validation.
const ANNOTATIONS: [&str; 6] = [
    "$schema",
    "$defs",
    "title",
    "description",
    "default",
    "format",
];

/// Validates `value` against the published schema `name`.
///
/// # Errors
/// One line per violation.
///
/// # Panics
/// If the schema does not exist or uses an unsupported keyword.
pub fn validate(name: &str, value: &Value) -> Result<(), String> {
    validate_with(&schema(name), value)
}

/// Validates `value` against `schema`.
///
/// # Errors
/// One line per violation.
///
/// # Panics
/// If the schema uses an unsupported keyword.
pub fn validate_with(schema: &Value, value: &Value) -> Result<(), String> {
    let mut violations = Vec::new();
    Validator { root: schema }.value(schema, value, "", &mut violations);
    match violations.is_empty() {
        true => Ok(()),
        false => Err(violations.join("\n")),
    }
}

/// Loads the published schema `name`.
///
/// # Panics
/// If it does not exist.
#[must_use]
pub fn schema(name: &str) -> Value {
    let path = format!("../docs/reference/schema/{name}.json");
    let text =
        fs::read(Path::new(env!("CARGO_MANIFEST_DIR")).join(path)).expect("a published schema");
    serde_json::from_slice(&text).expect("JSON")
}

struct Validator<'a> {
    root: &'a Value,
}

impl Validator<'_> {
    fn value(&self, schema: &Value, value: &Value, location: &str, violations: &mut Vec<String>) {
        let schema = match schema {
            Value::Bool(true) => return,
            Value::Bool(false) => {
                return violations.push(format!("{location}: no value is allowed here"));
            }
            Value::Object(schema) => schema,
            other => panic!("{other} is not a schema"),
        };
        for (keyword, rule) in schema {
            if !self.keyword(schema, keyword, rule, value, location, violations) {
                violations.push(format!("{location}: {value} violates {keyword} {rule}"));
            }
        }
    }

    /// Returns whether the keyword itself is satisfied. Nested violations are added to
    /// `violations`.
    fn keyword(
        &self,
        schema: &Map<String, Value>,
        keyword: &str,
        rule: &Value,
        value: &Value,
        location: &str,
        violations: &mut Vec<String>,
    ) -> bool {
        let object = value.as_object();
        match keyword {
            "type" => match rule {
                Value::Array(kinds) => kinds.iter().any(|kind| has_type(kind, value)),
                kind => has_type(kind, value),
            },
            "enum" => rule.as_array().expect("an array").contains(value),
            "const" => rule == value,
            // Bounds apply only to numbers.
            "minimum" => value.as_f64().is_none_or(|number| number >= bound(rule)),
            "maximum" => value.as_f64().is_none_or(|number| number <= bound(rule)),
            "anyOf" | "oneOf" => {
                let choices = rule.as_array().expect("an array").iter();
                let matching = choices.filter(|choice| {
                    let mut inner = Vec::new();
                    self.value(choice, value, location, &mut inner);
                    inner.is_empty()
                });
                match (keyword, matching.count()) {
                    ("anyOf", count) => count > 0,
                    (_, count) => count == 1,
                }
            }
            "$ref" => {
                let pointer = rule.as_str().and_then(|rule| rule.strip_prefix('#'));
                let target = pointer.and_then(|pointer| self.root.pointer(pointer));
                self.value(target.expect("a definition"), value, location, violations);
                true
            }
            "items" => {
                for (index, item) in value.as_array().into_iter().flatten().enumerate() {
                    self.value(rule, item, &format!("{location}/{index}"), violations);
                }
                true
            }
            "properties" => {
                for (key, rule) in rule.as_object().expect("an object") {
                    if let Some(inner) = object.and_then(|object| object.get(key)) {
                        self.value(rule, inner, &format!("{location}/{key}"), violations);
                    }
                }
                true
            }
            "required" => {
                let mut keys = rule
                    .as_array()
                    .expect("an array")
                    .iter()
                    .filter_map(Value::as_str);
                keys.all(|key| object.is_none_or(|object| object.contains_key(key)))
            }
            "additionalProperties" => {
                let known = schema.get("properties").and_then(Value::as_object);
                for (key, inner) in object.into_iter().flatten() {
                    if !known.is_some_and(|known| known.contains_key(key)) {
                        self.value(rule, inner, &format!("{location}/{key}"), violations);
                    }
                }
                true
            }
            "minItems" => value
                .as_array()
                .is_none_or(|items| items.len() as u64 >= count(rule)),
            "maxItems" => value
                .as_array()
                .is_none_or(|items| items.len() as u64 <= count(rule)),
            "uniqueItems" => {
                let items = value.as_array().map_or(&[][..], Vec::as_slice);
                let is_repeated = |index: usize| items[..index].contains(&items[index]);
                *rule == false || !(0..items.len()).any(is_repeated)
            }
            keyword if ANNOTATIONS.contains(&keyword) => true,
            keyword => panic!("unsupported keyword {keyword}"),
        }
    }
}

fn bound(rule: &Value) -> f64 {
    rule.as_f64().expect("a number")
}

fn count(rule: &Value) -> u64 {
    rule.as_u64().expect("a number")
}

fn has_type(kind: &Value, value: &Value) -> bool {
    match kind.as_str().expect("a type") {
        "null" => value.is_null(),
        "boolean" => value.is_boolean(),
        "integer" => value.is_i64() || value.is_u64(),
        "number" => value.is_number(),
        "string" => value.is_string(),
        "array" => value.is_array(),
        "object" => value.is_object(),
        other => panic!("unknown type {other}"),
    }
}

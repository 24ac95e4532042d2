//! Parses text into a [`File`], reporting all syntax errors, unknown keys and type errors at once.
//!
//! serde stops at its first error. The offending value is therefore recorded and pruned from the
//! tree, and the rest is retried until it deserializes.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use hepto_base::nearest;
use hepto_diagnostic::{Text, diagnostic, text};
use serde::Deserialize;
use serde::de::{self, Deserializer, Visitor};
use toml::Spanned;
use toml::de::{DeTable, DeValue};

use super::diagnostic::{SpannedDiagnostic, TOKEN_NAMES};
use super::file::{
    BackupSection, ClusterSection, DdnsSection, File, IngressSection, K3sSection, LimitsSection,
    MasterSnapshotSection, MeshSection, MetricsSection, NetworkSection, NodeSection,
};

/// The parse result, including the keys that must not also be reported as missing.
#[derive(Debug, Default)]
pub struct Parsed {
    /// The valid part of the file.
    pub file: File,
    /// Syntax, key and type errors.
    pub diagnostics: Vec<SpannedDiagnostic>,
    /// The span of each section header.
    pub sections: BTreeMap<String, Range<usize>>,
    /// `section.key` of every value that was pruned as invalid.
    pub pruned: BTreeSet<String>,
}

impl Parsed {
    fn report(&mut self, diagnostic: SpannedDiagnostic) {
        self.diagnostics.push(diagnostic);
    }
}

/// Parses as much of the text as possible.
pub fn parse(text: &str) -> Parsed {
    let (mut root, errors) = DeTable::parse_recoverable(text);
    let mut parsed = Parsed::default();
    for error in &errors {
        let diagnostic = SpannedDiagnostic::new(match error.message() {
            "duplicate key" => diagnostic!(E_CONFIG_SYNTAX::duplicate_key),
            _ => diagnostic!(E_CONFIG_SYNTAX::other),
        });
        let span = error.span().unwrap_or(0..0);
        parsed.report(diagnostic.at(span).label(error.message()));
        parsed.pruned.extend(broken_key(text, error.span()));
    }
    prune_unknown(root.get_mut(), &mut parsed);
    loop {
        match File::deserialize(toml::de::Deserializer::from(root.clone())) {
            Ok(file) => parsed.file = file,
            Err(error) => {
                let span = error.span().unwrap_or(0..0);
                let Some(pruned) = prune(root.get_mut(), &span, "") else {
                    // No value covers the span: a vague error is better than none.
                    let diagnostic = diagnostic!(E_CONFIG_TYPE::other, error = error.message());
                    parsed.report(SpannedDiagnostic::new(diagnostic).at(span));
                    return parsed;
                };
                parsed.report(wrong_type(&pruned, error.message()));
                parsed.pruned.insert(pruned.path);
                continue;
            }
        }
        return parsed;
    }
}

/// Returns the key of a line that does not parse, so that it is not also reported as missing.
fn broken_key(text: &str, span: Option<Range<usize>>) -> Option<String> {
    let at = span?.start.min(text.len());
    let before = text.get(..at)?;
    let line = &text[before.rfind('\n').map_or(0, |newline| newline + 1)..];
    let key = line.split(['=', '\n']).next()?.trim();
    let section = before
        .lines()
        .rev()
        .find_map(|line| line.trim().strip_prefix('[')?.split(']').next());
    Some(format!("{}.{key}", section.unwrap_or_default()))
}

/// A value that was pruned because it has the wrong type.
struct Pruned {
    path: String,
    span: Range<usize>,
    kind: &'static str,
    /// Whether it was an array element rather than the whole array.
    is_element: bool,
}

/// Removes the innermost value that covers `span` from the tree.
fn prune(table: &mut DeTable<'_>, span: &Range<usize>, path: &str) -> Option<Pruned> {
    let covers = |value: &Spanned<DeValue<'_>>| {
        value.span().start <= span.start && span.end <= value.span().end
    };
    let key = table
        .iter()
        .find(|(_, value)| covers_nested(value, span))?
        .0
        .clone();
    let name = key.get_ref().as_ref();
    let path = if path.is_empty() {
        name.to_owned()
    } else {
        format!("{path}.{name}")
    };
    let value = table.get_mut(name)?;
    let whole = Pruned {
        path: path.clone(),
        span: value.span(),
        kind: value.get_ref().type_str(),
        is_element: false,
    };
    let inner = match value.get_mut() {
        // Descend only into sections: a partial gateway table would be invalid too.
        DeValue::Table(inner) if !path.contains('.') => prune(inner, span, &path),
        DeValue::Array(items) => items.iter().position(covers).map(|index| {
            let pruned = Pruned {
                path: path.clone(),
                span: items[index].span(),
                kind: items[index].get_ref().type_str(),
                is_element: true,
            };
            let rest = items
                .iter()
                .enumerate()
                .filter(|(other, _)| *other != index);
            *items = rest.map(|(_, element)| element.clone()).collect();
            pruned
        }),
        _ => None,
    };
    if inner.is_none() {
        table.remove(name);
    }
    Some(inner.unwrap_or(whole))
}

/// Whether the value or any nested value covers the span. A `[section]`'s own span is only its
/// header.
fn covers_nested(value: &Spanned<DeValue<'_>>, span: &Range<usize>) -> bool {
    let covers = value.span().start <= span.start && span.end <= value.span().end;
    covers
        || value
            .get_ref()
            .as_table()
            .is_some_and(|table| table.values().any(|value| covers_nested(value, span)))
}

fn wrong_type(pruned: &Pruned, message: &str) -> SpannedDiagnostic {
    // serde reports "invalid type: integer `3`, expected a string"; the label replaces the first
    // half.
    let expected = message
        .rsplit_once(", expected ")
        .map_or(message, |(_, expected)| expected);
    let expected = match expected {
        "i64" => text!(config_expected_integer),
        "f64" => text!(config_expected_float),
        "a boolean" => text!(config_expected_boolean),
        "a sequence" => text!(config_expected_list),
        "a string" => text!(config_expected_string),
        other => Text::verbatim(other),
    };
    let key = &pruned.path;
    let diagnostic = match pruned.is_element {
        true => diagnostic!(E_CONFIG_TYPE::element, key, expected),
        false => diagnostic!(E_CONFIG_TYPE::value, key, expected),
    };
    let fix = super::example_line(key).map(|example| text!(config_follow_example, example));
    SpannedDiagnostic::new(diagnostic.with_fix(fix))
        .at(pruned.span.clone())
        .label(format!("this is {}", describe_type(pruned.kind)))
}

/// Describes a TOML type for users who do not know TOML.
fn describe_type(kind: &str) -> &str {
    match kind {
        "string" => "a string",
        "integer" => "a number",
        "float" => "a number with a fraction",
        "boolean" => "true or false",
        "datetime" => "a date",
        "array" => "a list",
        "table" => "a group of keys",
        other => other,
    }
}

/// Removes every unknown section and key from the tree, with one error each.
fn prune_unknown(root: &mut DeTable<'_>, parsed: &mut Parsed) {
    let sections = fields::<File>();
    let mut unknown = Vec::new();
    for (key, value) in root.iter_mut() {
        let section = key.get_ref().as_ref();
        let Some(known) = known_keys(section) else {
            parsed.report(unknown_section(
                section,
                key.span(),
                value.get_ref(),
                sections,
            ));
            parsed
                .pruned
                .extend(nearest(section, sections).map(str::to_owned));
            unknown.push(section.to_owned());
            continue;
        };
        parsed.sections.insert(section.to_owned(), key.span());
        let kind = value.get_ref().type_str();
        let DeValue::Table(table) = value.get_mut() else {
            parsed.report(not_a_section(section, kind, value.span()));
            parsed.pruned.insert(section.to_owned());
            unknown.push(section.to_owned());
            continue;
        };
        for (name, diagnostic) in unknown_keys(section, known, table) {
            table.remove(name.as_str());
            parsed.pruned.insert(format!("{section}.{name}"));
            // Do not also report the intended key as missing.
            parsed
                .pruned
                .extend(nearest(&name, known).map(|near| format!("{section}.{near}")));
            parsed.report(diagnostic);
        }
    }
    for section in unknown {
        root.remove(section.as_str());
    }
}

fn not_a_section(name: &str, kind: &str, span: Range<usize>) -> SpannedDiagnostic {
    SpannedDiagnostic::new(diagnostic!(E_CONFIG_TYPE::section, name))
        .at(span)
        .label(format!("this is {}", describe_type(kind)))
}

fn unknown_keys(
    section: &str,
    known: &[&str],
    table: &DeTable<'_>,
) -> Vec<(String, SpannedDiagnostic)> {
    let rejected = table.iter().filter_map(|(key, value)| {
        let diagnostic = reject_reserved(section, key.get_ref(), value)
            .or_else(|| reject_key(section, known, key.get_ref(), key.span()))?;
        Some((key.get_ref().to_string(), diagnostic))
    });
    rejected.collect()
}

fn known_keys(section: &str) -> Option<&'static [&'static str]> {
    match section {
        "node" => Some(fields::<NodeSection>()),
        "network" => Some(fields::<NetworkSection>()),
        "cluster" => Some(fields::<ClusterSection>()),
        "mesh" => Some(fields::<MeshSection>()),
        "snapshot" => Some(fields::<MasterSnapshotSection>()),
        "backup" => Some(fields::<BackupSection>()),
        "k3s" => Some(fields::<K3sSection>()),
        "limits" => Some(fields::<LimitsSection>()),
        "metrics" => Some(fields::<MetricsSection>()),
        "ddns" => Some(fields::<DdnsSection>()),
        "ingress" => Some(fields::<IngressSection>()),
        _ => None,
    }
}

fn unknown_section(
    name: &str,
    span: Range<usize>,
    value: &DeValue<'_>,
    sections: &[&str],
) -> SpannedDiagnostic {
    let diagnostic = if value.is_table() {
        match nearest(name, sections) {
            Some(suggestion) => diagnostic!(E_CONFIG_KEY::misspelled_section, name, suggestion),
            None => diagnostic!(
                E_CONFIG_KEY::unknown_section,
                name,
                sections = list(sections)
            ),
        }
    } else {
        match section_of(name) {
            Some(section) => diagnostic!(E_CONFIG_KEY::missing_section, name, section),
            None => diagnostic!(
                E_CONFIG_KEY::unknown_top_level,
                name,
                sections = list(sections)
            ),
        }
    };
    SpannedDiagnostic::new(diagnostic).at(span)
}

/// Rejects values that are reserved for later versions, so that they are not mistaken for typos.
fn reject_reserved(
    section: &str,
    name: &str,
    value: &Spanned<DeValue<'_>>,
) -> Option<SpannedDiagnostic> {
    let is_list = (section, name) == ("cluster", "operator") && value.get_ref().is_array();
    is_list.then(|| SpannedDiagnostic::new(diagnostic!(E_CONFIG_LATER)).at(value.span()))
}

fn reject_key(
    section: &str,
    known: &[&str],
    name: &str,
    span: Range<usize>,
) -> Option<SpannedDiagnostic> {
    if known.contains(&name) {
        return None;
    }
    if ["overlay_key", "cluster_key", "agent_key"].contains(&name) {
        let diagnostic = diagnostic!(
            E_KEY_INLINE::key,
            name,
            kind = name.trim_end_matches("_key")
        );
        return Some(SpannedDiagnostic::new(diagnostic).at(span));
    }
    if section == "ddns" && TOKEN_NAMES.contains(&name) {
        let diagnostic = diagnostic!(E_DDNS_TOKEN::inline, name);
        return Some(SpannedDiagnostic::new(diagnostic).at(span));
    }
    let diagnostic = match (section_of(name), nearest(name, known)) {
        (Some(correct_section), _) => {
            diagnostic!(E_CONFIG_KEY::wrong_section, section, name, correct_section)
        }
        (None, Some(suggestion)) => {
            diagnostic!(E_CONFIG_KEY::misspelled_key, section, name, suggestion)
        }
        (None, None) => diagnostic!(E_CONFIG_KEY::unknown_key, section, name, keys = list(known)),
    };
    Some(SpannedDiagnostic::new(diagnostic).at(span))
}

/// Whether `section.key` is a known setting.
pub(super) fn is_setting(section: &str, key: &str) -> bool {
    known_keys(section).is_some_and(|known| known.contains(&key))
}

/// Returns the section that has a key of this name.
fn section_of(name: &str) -> Option<&'static str> {
    fields::<File>().iter().copied().find(|section| {
        known_keys(section).is_some_and(|keys| keys.contains(&name)) && name != "name"
    })
}

fn list(words: &[&str]) -> String {
    words.join(", ")
}

/// Returns the keys that a section's type declares to serde.
fn fields<T: for<'de> Deserialize<'de>>() -> &'static [&'static str] {
    /// A deserializer that only records the requested field names.
    struct FieldRecorder<'a>(&'a mut &'static [&'static str]);

    impl<'de> Deserializer<'de> for FieldRecorder<'_> {
        type Error = de::value::Error;

        fn deserialize_any<V: Visitor<'de>>(self, _: V) -> Result<V::Value, Self::Error> {
            Err(de::Error::custom("not a struct"))
        }

        fn deserialize_struct<V: Visitor<'de>>(
            self,
            _: &'static str,
            fields: &'static [&'static str],
            _: V,
        ) -> Result<V::Value, Self::Error> {
            *self.0 = fields;
            Err(de::Error::custom("noted"))
        }

        serde::forward_to_deserialize_any! {
            bool i8 i16 i32 i64 u8 u16 u32 u64 f32 f64 char str string bytes byte_buf option unit
            unit_struct newtype_struct seq tuple tuple_struct map enum identifier ignored_any
        }
    }

    let mut declared: &'static [&'static str] = &[];
    // This always fails; only the recorded fields matter.
    let _ = T::deserialize(FieldRecorder(&mut declared));
    declared
}

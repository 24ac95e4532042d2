//! Parses and validates a file of the catalog. `catalog/README.md` describes the format.

use std::collections::{BTreeMap, BTreeSet};

use toml::{Table, Value};

use crate::Error;
use crate::attributes::{Attributes, take_scope};
use crate::role::Role;
use crate::template::{self, OWN_CONFIG, OWN_NAME, Piece};

/// Argument names, each with its kind: `duration`, `text` or empty.
pub type Arguments = BTreeMap<String, String>;

/// One file, which is one section of the reference page.
pub struct File {
    pub title: String,
    /// Further HTML anchors of the section.
    pub anchors: Vec<String>,
    pub codes: Vec<Code>,
    pub texts: BTreeMap<String, Sentence>,
}

pub struct Code {
    pub name: String,
    pub is_hint: bool,
    /// A variant of `Scope`.
    pub scope: &'static str,
    /// Those that its variants inherit.
    pub attributes: Attributes,
    pub messages: Vec<Message>,
    /// Markdown that replaces the messages on the reference page.
    pub reference_message: Option<String>,
    /// Markdown that replaces the fixes there.
    pub reference_fix: Option<String>,
    /// Markdown that follows the first message there.
    pub reference_note: Option<String>,
}

pub struct Message {
    /// `None` if the code has only one message.
    pub variant: Option<String>,
    pub message: Sentence,
    pub why: Option<Sentence>,
    pub fix: Option<Sentence>,
    pub attributes: Attributes,
    /// The template of each subject.
    pub subjects: Vec<(Role, String)>,
    /// The arguments of the sentences and the subjects.
    pub arguments: Arguments,
}

#[derive(Clone)]
pub struct Sentence {
    pub english: String,
    pub french: Option<String>,
    /// The arguments of the English.
    pub arguments: Arguments,
    /// Whether the French omits one of them.
    pub is_summary: bool,
}

impl File {
    pub fn parse(source: &str) -> Result<File, Error> {
        let mut file: Table = source.parse()?;
        let title = take_string(&mut file, "title")?.ok_or("`title` is missing")?;
        let anchors = file.remove("anchors").map(Value::try_into).transpose()?;
        let scope = take_scope(&mut file, "Node")?;
        let mut codes = Vec::new();
        let mut texts = BTreeMap::new();
        for (name, table) in take_table(&mut file, "text")? {
            let text = parse_text(table).map_err(|error| format!("text.{name}: {error}"))?;
            texts.insert(name, text);
        }
        for (name, table) in file {
            let code = Code::parse(&name, table, scope);
            codes.push(code.map_err(|error| format!("{name}: {error}"))?);
        }
        // `E-NAME-LONG` and `W-NAME-LONG` are neighbors.
        codes.sort_by_key(|code| (code.name[2..].to_owned(), code.name.clone()));
        Ok(File {
            title,
            anchors: anchors.unwrap_or_default(),
            codes,
            texts,
        })
    }
}

/// Rejects a code or text that two files define.
pub fn check_unique(files: &[File]) -> Result<(), Error> {
    let mut seen = BTreeSet::new();
    for file in files {
        let codes = file.codes.iter().map(|code| &code.name);
        if let Some(name) = codes
            .chain(file.texts.keys())
            .find(|name| !seen.insert(*name))
        {
            return Err(format!("{name} is defined in two files").into());
        }
    }
    Ok(())
}

fn parse_text(table: Value) -> Result<Sentence, Error> {
    let mut table: Table = table.try_into()?;
    let english = take_string(&mut table, "en")?.ok_or("`en` is missing")?;
    let sentence = Sentence::new(english, take_string(&mut table, "fr")?)?;
    reject_rest(&table)?;
    check_french(&[&sentence], &sentence.arguments)?;
    Ok(sentence)
}

impl Code {
    fn parse(name: &str, table: Value, default_scope: &'static str) -> Result<Code, Error> {
        let is_valid = |c: char| c.is_ascii_uppercase() || c.is_ascii_digit() || c == '-';
        if !matches!(name.get(..2), Some("E-" | "W-" | "I-")) || !name.chars().all(is_valid) {
            return Err("a code is E-, W- or I-, then capitals, digits and hyphens".into());
        }
        let mut table: Table = table.try_into()?;
        let mut reference = take_table(&mut table, "reference")?;
        let is_hint = table.remove("hint").map(Value::try_into).transpose()?;
        let scope = take_scope(&mut table, default_scope)?;
        let attributes = Attributes::take(&mut table, &Attributes::default())?;
        let defaults = Sentences::take(&mut table, &Sentences::default())?;
        let mut messages = Vec::new();
        if table.is_empty() {
            messages.push(defaults.clone().into_message(None, attributes.clone())?);
        }
        for (variant, table) in table {
            let message = Message::parse_variant(&variant, table, &defaults, &attributes);
            messages.push(message.map_err(|error| format!("{variant}: {error}"))?);
        }
        let code = Code {
            name: name.to_owned(),
            is_hint: is_hint.unwrap_or(false),
            scope,
            attributes,
            messages,
            reference_message: take_string(&mut reference, "message")?,
            reference_fix: take_string(&mut reference, "fix")?,
            reference_note: take_string(&mut reference, "note")?,
        };
        reject_rest(&reference)?;
        let has_fix = code.reference_fix.is_some()
            || code.messages.iter().any(|message| message.fix.is_some());
        if !has_fix && !name.starts_with("I-") {
            return Err("an error or warning needs a `fix` or a `reference.fix`".into());
        }
        Ok(code)
    }
}

impl Message {
    fn parse_variant(
        name: &str,
        table: Value,
        defaults: &Sentences,
        inherited: &Attributes,
    ) -> Result<Message, Error> {
        let Value::Table(mut table) = table else {
            return Err("unknown key".into());
        };
        let sentences = Sentences::take(&mut table, defaults)?;
        let attributes = Attributes::take(&mut table, inherited)?;
        reject_rest(&table)?;
        sentences.into_message(Some(name.to_owned()), attributes)
    }
}

/// The sentences of a code or variant, each of which may be absent.
#[derive(Clone, Default)]
struct Sentences {
    message: Option<Sentence>,
    why: Option<Sentence>,
    fix: Option<Sentence>,
}

impl Sentences {
    /// Removes the sentences from `table`. An empty string drops the default.
    fn take(table: &mut Table, defaults: &Sentences) -> Result<Sentences, Error> {
        let mut french = take_table(table, "fr")?;
        let mut take = |key: &str, default: &Option<Sentence>| -> Result<_, Error> {
            match (take_string(table, key)?, take_string(&mut french, key)?) {
                (None, None) => Ok(default.clone()),
                (None, Some(_)) => Err(format!("`fr.{key}` has no `{key}` beside it").into()),
                (Some(english), _) if english.is_empty() => Ok(None),
                (Some(english), french) => Sentence::new(english, french).map(Some),
            }
        };
        let sentences = Sentences {
            message: take("message", &defaults.message)?,
            why: take("why", &defaults.why)?,
            fix: take("fix", &defaults.fix)?,
        };
        reject_rest(&french)?;
        Ok(sentences)
    }

    fn into_message(
        self,
        variant: Option<String>,
        attributes: Attributes,
    ) -> Result<Message, Error> {
        let Sentences { message, why, fix } = self;
        let message = message.ok_or("`message` is missing")?;
        let all = [Some(&message), why.as_ref(), fix.as_ref()];
        let all: Vec<&Sentence> = all.into_iter().flatten().collect();
        let mut arguments = Arguments::new();
        for (name, kind) in all.iter().flat_map(|sentence| &sentence.arguments) {
            add_argument(&mut arguments, name, kind)?;
        }
        check_french(&all, &arguments)?;
        let subjects = attributes.subjects(&message.english)?;
        for (_, template) in &subjects {
            for (name, kind) in self::arguments(template)? {
                add_argument(&mut arguments, &name, &kind)?;
            }
        }
        Ok(Message {
            variant,
            message,
            why,
            fix,
            attributes,
            subjects,
            arguments,
        })
    }
}

impl Sentence {
    fn new(english: String, french: Option<String>) -> Result<Sentence, Error> {
        let arguments = arguments(&english)?;
        let translated = french.as_deref().map(self::arguments).transpose()?;
        let omits = |french: Arguments| arguments.keys().any(|name| !french.contains_key(name));
        Ok(Sentence {
            is_summary: translated.is_some_and(omits),
            french: french.as_deref().map(with_no_break_spaces),
            english,
            arguments,
        })
    }
}

/// Makes the space before French punctuation non-breaking, except in code spans.
fn with_no_break_spaces(french: &str) -> String {
    let mut spans: Vec<String> = french.split('`').map(str::to_owned).collect();
    for prose in spans.iter_mut().step_by(2) {
        for mark in [':', ';', '?', '!'] {
            *prose = prose.replace(&format!(" {mark}"), &format!("\u{a0}{mark}"));
        }
    }
    spans.join("`")
}

/// Returns the arguments that a caller must pass for a template.
fn arguments(template: &str) -> Result<Arguments, Error> {
    if !template.matches('`').count().is_multiple_of(2) {
        return Err(format!("unpaired backtick in {template:?}").into());
    }
    let pieces = template::parse(template).ok_or(format!("unpaired brace in {template:?}"))?;
    let mut arguments = Arguments::new();
    for piece in pieces {
        if let Piece::Placeholder { name, kind } = piece
            && ![OWN_NAME.0, OWN_CONFIG.0].contains(&name)
        {
            add_argument(&mut arguments, name, kind)?;
        }
    }
    Ok(arguments)
}

/// Adds an argument. One mention of its kind is enough.
fn add_argument(arguments: &mut Arguments, name: &str, kind: &str) -> Result<(), Error> {
    let is_valid = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '_';
    if !name.starts_with(|c: char| c.is_ascii_lowercase()) || !name.chars().all(is_valid) {
        return Err(format!("the placeholder {{{name}}} needs a name in snake case").into());
    }
    let known = arguments.entry(name.to_owned()).or_default();
    match kind {
        "" => Ok(()),
        "duration" | "text" if known.is_empty() || known == kind => {
            *known = kind.to_owned();
            Ok(())
        }
        _ => Err(format!("{{{name}:{kind}}}: the kind must be either `duration` or `text`").into()),
    }
}

/// Checks that the French needs no argument that the English lacks.
fn check_french(sentences: &[&Sentence], known: &Arguments) -> Result<(), Error> {
    for french in sentences
        .iter()
        .filter_map(|sentence| sentence.french.as_deref())
    {
        if let Some(name) = arguments(french)?
            .keys()
            .find(|placeholder| !known.contains_key(*placeholder))
        {
            return Err(format!("only the French has the placeholder {{{name}}}").into());
        }
    }
    Ok(())
}

fn take_string(table: &mut Table, key: &str) -> Result<Option<String>, Error> {
    Ok(table.remove(key).map(Value::try_into).transpose()?)
}

fn take_table(table: &mut Table, key: &str) -> Result<Table, Error> {
    let table = table.remove(key).map(Value::try_into).transpose()?;
    Ok(table.unwrap_or_default())
}

fn reject_rest(table: &Table) -> Result<(), Error> {
    match table.keys().next() {
        Some(key) => Err(format!("unknown key `{key}`").into()),
        None => Ok(()),
    }
}

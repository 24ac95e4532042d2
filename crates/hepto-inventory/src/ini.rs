//! Parses INI text into an [`Inventory`] like Ansible's `ini` plugin, reporting all errors at once.
//!
//! There is one difference, because users paste the example from the original hepto guide: a
//! trailing ` # comment` in a `[group:vars]` section is stripped with a warning, whereas Ansible
//! would include it in the value.

use std::collections::BTreeMap;
use std::ops::Range;

use hepto_config::SpannedDiagnostic;
use hepto_diagnostic::{Diagnostic, diagnostic};

use super::literal::{self, Literal};
use super::range::expand;
use super::words::{self, Word};
use super::{Inventory, UNGROUPED, Variable};

/// Parses as much as possible, and returns the diagnostics for the rest.
pub fn read(text: &str) -> (Inventory, Vec<SpannedDiagnostic>) {
    let mut reader = Reader {
        inventory: Inventory::default(),
        diagnostics: Vec::new(),
        pending: BTreeMap::new(),
        comments: Vec::new(),
        group: UNGROUPED.to_owned(),
        section: Section::Hosts,
    };
    for name in [super::ALL, UNGROUPED] {
        reader.inventory.group(name);
    }
    let mut at = 0;
    for line in text.split_inclusive('\n') {
        let trimmed = line.trim();
        let start = at + (line.len() - line.trim_start().len());
        at += line.len();
        if !trimmed.is_empty() && !trimmed.starts_with(['#', ';']) {
            reader.line(trimmed, start);
        }
    }
    let comments = stripped_comments_warning(&reader.comments);
    reader.diagnostics.extend(comments);
    reader.diagnostics.extend(reader.pending.into_values());
    (reader.inventory, reader.diagnostics)
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Section {
    Hosts,
    Children,
    Variables,
    /// Follows an invalid header; its lines are ignored.
    Invalid,
}

struct Reader {
    inventory: Inventory,
    diagnostics: Vec<SpannedDiagnostic>,
    /// Groups that are referenced but not yet declared, each with the error to report if it
    /// never is.
    pending: BTreeMap<String, SpannedDiagnostic>,
    /// Variables whose trailing comments were stripped.
    comments: Vec<(String, Range<usize>)>,
    group: String,
    section: Section,
}

impl Reader {
    fn report(&mut self, diagnostic: Diagnostic, span: Range<usize>) {
        self.diagnostics
            .push(SpannedDiagnostic::new(diagnostic).at(span));
    }

    fn line(&mut self, line: &str, start: usize) {
        let line_span = start..start + line.len();
        if let Some((group, kind)) = header(line) {
            return self.header(group, kind, line_span);
        }
        if line.starts_with('[') && line.ends_with(']') {
            self.section = Section::Invalid;
            return self.report(diagnostic!(E_INV_SECTION::malformed), line_span);
        }
        match self.section {
            Section::Hosts => self.host(line, start),
            Section::Children => self.child(line, line_span),
            Section::Variables => self.variable(line, start),
            Section::Invalid => {}
        }
    }

    fn header(&mut self, group: &str, kind: Option<&str>, span: Range<usize>) {
        self.section = match kind {
            None | Some("hosts") => Section::Hosts,
            Some("children") => Section::Children,
            Some("vars") => Section::Variables,
            Some(kind) => {
                self.section = Section::Invalid;
                return self.report(diagnostic!(E_INV_SECTION::unknown_kind, kind), span);
            }
        };
        self.group = group.to_owned();
        let known = self.inventory.groups.contains_key(group);
        if self.section != Section::Variables {
            self.pending.remove(group);
        } else if !known {
            let error =
                SpannedDiagnostic::new(diagnostic!(E_INV_GROUP::only_variables, group)).at(span);
            self.pending.entry(group.to_owned()).or_insert(error);
        }
        self.inventory.group(group);
    }

    fn host(&mut self, line: &str, start: usize) {
        let words = match words::split(line) {
            Ok(words) => words,
            Err(error) => return self.report(error, start..start + line.len()),
        };
        let Some((pattern, assignments)) = words.split_first() else {
            return;
        };
        let location = shifted(&pattern.span, start);
        let names = match expand(&pattern.text) {
            Ok(names) => names,
            Err(error) => return self.report(error, location),
        };
        let assignments = assignments
            .iter()
            .filter_map(|word| self.assignment(word, start));
        let variables: Vec<(String, Variable)> = assignments.collect();
        for name in names {
            self.add_host(name, &variables, location.clone());
        }
    }

    fn add_host(&mut self, name: String, variables: &[(String, Variable)], location: Range<usize>) {
        let host = self.inventory.host(&name);
        let duplicate = host
            .locations
            .iter()
            .find(|(group, _)| *group == self.group)
            .map(|(_, first)| first.clone());
        host.locations.push((self.group.clone(), location.clone()));
        host.variables.extend(variables.iter().cloned());
        if let Some(first) = duplicate {
            let error = SpannedDiagnostic::new(diagnostic!(E_INV_DUP, name, group = self.group));
            self.diagnostics
                .push(error.at(location).related(first, "first here"));
        }
    }

    fn assignment(&mut self, word: &Word, start: usize) -> Option<(String, Variable)> {
        let span = shifted(&word.span, start);
        let Some((name, written)) = word.text.split_once('=') else {
            self.report(diagnostic!(E_INV_LINE::host_variable), span);
            return None;
        };
        let value = literal::parse(written).unwrap_or_else(|| Literal::Text(written.to_owned()));
        Some((name.to_owned(), Variable { value, span }))
    }

    fn variable(&mut self, line: &str, start: usize) {
        let Some((name, value)) = line.split_once('=') else {
            return self.report(
                diagnostic!(E_INV_LINE::group_variable),
                start..start + line.len(),
            );
        };
        let name = name.trim().to_owned();
        let written = value.trim();
        let value_start = start + line.len() - value.trim_start().len();
        let comment = comment_start(written);
        let bare = comment.map_or(written, |at| written[..at].trim_end());
        let literal = literal::parse(written);
        if let (None, Some(at)) = (&literal, comment) {
            self.comments
                .push((name.clone(), value_start + at..start + line.len()));
        }
        let value = literal
            .or_else(|| literal::parse(bare))
            .unwrap_or_else(|| Literal::Text(bare.to_owned()));
        let variable = Variable {
            value,
            span: value_start..value_start + bare.len(),
        };
        let group = self.inventory.group(&self.group);
        group.variables.insert(name, variable);
    }

    fn child(&mut self, line: &str, span: Range<usize>) {
        let name = without_comment(line);
        if name.is_empty() || name.contains([':', ']']) || name.contains(char::is_whitespace) {
            return self.report(diagnostic!(E_INV_LINE::group_name), span);
        }
        if self.inventory.is_descendant(&self.group, name) {
            return self.report(diagnostic!(E_INV_GROUP::cycle, group = name), span);
        }
        if !self.inventory.groups.contains_key(name) {
            let error =
                SpannedDiagnostic::new(diagnostic!(E_INV_GROUP::no_section, group = name)).at(span);
            self.pending.entry(name.to_owned()).or_insert(error);
        }
        let child = self.inventory.group(name);
        child.parents.insert(self.group.clone());
    }
}

/// Builds one warning for all stripped comments, because the guide's example has five.
pub(super) fn stripped_comments_warning(
    comments: &[(String, Range<usize>)],
) -> Option<SpannedDiagnostic> {
    let (_, first) = comments.first()?;
    let names: Vec<String> = comments
        .iter()
        .map(|(name, _)| format!("`{name}`"))
        .collect();
    let warning = match names.split_last()? {
        (variable, []) => diagnostic!(W_INV_COMMENT::one, variable),
        (last, rest) => diagnostic!(W_INV_COMMENT::several, variables = rest.join(", "), last),
    };
    Some(SpannedDiagnostic::new(warning).at(first.clone()))
}

fn shifted(span: &Range<usize>, start: usize) -> Range<usize> {
    span.start + start..span.end + start
}

/// Parses `[group]` or `[group:kind]`, with an optional trailing comment.
fn header(line: &str) -> Option<(&str, Option<&str>)> {
    let (inner, rest) = line.strip_prefix('[')?.split_once(']')?;
    let rest = rest.trim_start();
    let (group, kind) = match inner.split_once(':') {
        Some((group, kind)) => (group, Some(kind)),
        None => (inner, None),
    };
    let word =
        |text: &str| !text.is_empty() && text.chars().all(|c| c.is_alphanumeric() || c == '_');
    let valid = !group.is_empty() && !group.contains(char::is_whitespace) && kind.is_none_or(word);
    (valid && (rest.is_empty() || rest.starts_with('#'))).then_some((group, kind))
}

fn without_comment(line: &str) -> &str {
    line.split_once('#')
        .map_or(line, |(before, _)| before)
        .trim_end()
}

/// Returns the start of a comment: a `#` after whitespace and outside quotes.
pub(super) fn comment_start(written: &str) -> Option<usize> {
    let mut quote = None;
    let mut before = ' ';
    for (at, character) in written.char_indices() {
        match (quote, character) {
            (Some(open), _) if character == open => quote = None,
            (Some(_), _) => {}
            (None, '#') if at > 0 && before.is_whitespace() => return Some(at),
            (None, '\'' | '"') if at == 0 => quote = Some(character),
            (None, _) => {}
        }
        before = character;
    }
    None
}

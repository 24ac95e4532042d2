//! The list of problems and their fixes: in French if the catalog has a translation, otherwise in
//! English.

use std::collections::BTreeSet;

use hepto_cluster_status::{Group, Problem};
use hepto_diagnostic::{Diagnostic, Text};

use super::document::collapsed;
use super::html_escaping::{Markup, tag};
use super::language::Language;

/// Renders the groups of a node's `diagnostics`. `names` are the node names, which must not be
/// capitalized.
pub fn problems(
    groups: &[Group],
    diagnostics: &[Diagnostic],
    names: &BTreeSet<&str>,
    language: Language,
) -> Markup {
    let mut items = Vec::new();
    for entry in groups {
        let headline = &entry.headline;
        let original = diagnostics.iter().find(|diagnostic| {
            diagnostic.code().as_str() == headline.code && diagnostic.message() == headline.what
        });
        items.push(match original {
            // Only a diagnostic knows whether its French omits details.
            Some(original) if !entry.is_abridged() => item(original, names, language),
            _ => {
                let code = tag("code", &[], &*headline.code);
                tag("li", &[], [group(entry, names, language), code])
            }
        });
    }
    tag("ul", &[("class", "problems")], items)
}

/// Renders a group's cause and fix. One click shows all of its problems.
pub fn group(group: &Group, names: &BTreeSet<&str>, language: Language) -> Markup {
    let mut parts = vec![message(&group.headline, names, language)];
    for note in group.notes(language == Language::French) {
        parts.push(tag("p", &[("class", "details")], with_code_spans(&note)));
    }
    if group.is_abridged() {
        let all: Vec<Markup> = group
            .problems()
            .map(|problem| message(problem, names, language))
            .collect();
        parts.push(collapsed(
            language.strings().all_messages,
            all.len(),
            all.into(),
        ));
    }
    parts.into()
}

fn message(problem: &Problem, names: &BTreeSet<&str>, language: Language) -> Markup {
    let select = |english: &String, french: &Option<String>| match french {
        Some(french) if language == Language::French => ("fr", french.clone()),
        _ => ("en", english.clone()),
    };
    let (code, what) = select(&problem.what, &problem.what_fr);
    let what = with_code_spans(&sentence(&what, names));
    let fix = problem.fix.as_ref().map(|fix| {
        let (code, fix) = select(fix, &problem.fix_fr);
        let label = tag("strong", &[], language.strings().fix);
        let fix = tag("span", &[("lang", code)], with_code_spans(&fix));
        tag("p", &[], [label, " ".into(), fix])
    });
    [
        tag("p", &[("class", "what"), ("lang", code)], what),
        fix.into(),
    ]
    .into()
}

fn item(problem: &Diagnostic, names: &BTreeSet<&str>, language: Language) -> Markup {
    let (what, details) = localize(problem.message_text(), language, |text| {
        sentence(text, names)
    });
    let what = tag("p", &[("class", "what")], what);
    let details = details.map(|details| tag("p", &[("class", "details")], details));
    let fix = problem.fix_text().map(|fix| {
        let (fix, _) = localize(fix, language, str::to_owned);
        let label = tag("strong", &[], language.strings().fix);
        tag("p", &[], [label, " ".into(), fix])
    });
    let code = tag("code", &[], problem.code().as_str());
    tag("li", &[], [what, details.into(), fix.into(), code])
}

/// Renders a text after applying `format`. Also returns the English if the French omits details.
fn localize(
    text: &Text,
    language: Language,
    format: impl Fn(&str) -> String,
) -> (Markup, Option<Markup>) {
    let render = |text: &str| with_code_spans(&format(text));
    let english = tag("span", &[("lang", "en")], render(&text.to_string()));
    match text.french() {
        Some(french) if language == Language::French => {
            (render(&french.text), french.is_summary.then_some(english))
        }
        _ => (english, None),
    }
}

/// Sets the parts between backticks as code. The style sheet makes one click select each of them.
pub fn with_code_spans(text: &str) -> Markup {
    let mut parts = Vec::new();
    let mut rest = text;
    while let Some((prose, after)) = rest.split_once('`')
        && let Some((code, after)) = after.split_once('`')
    {
        parts.extend([prose.into(), tag("code", &[], code)]);
        rest = after;
    }
    parts.push(rest.into());
    parts.into()
}

/// Capitalizes the text, unless it starts with a node name, and adds a full stop.
pub fn sentence(text: &str, names: &BTreeSet<&str>) -> String {
    let first = text.split([' ', '\u{a0}']).next().unwrap_or_default();
    let is_letter = |c: char| c.is_alphabetic() || c == '’';
    let is_word = first.chars().all(is_letter) && !names.contains(first);
    let mut chars = text.chars();
    let capitalized: String = match chars.next() {
        Some(c) if is_word => c.to_uppercase().chain(chars).collect(),
        _ => text.to_owned(),
    };
    match text.ends_with(['.', '!', '?']) {
        true => capitalized,
        false => capitalized + ".",
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use hepto_diagnostic::{Code, diagnostic};

    use super::*;

    fn render(problem: &Diagnostic, language: Language) -> String {
        let names = BTreeSet::from(["venus"]);
        let markup = item(problem, &names, language);
        markup.as_str().to_owned()
    }

    #[test]
    fn untranslated_text_is_marked_as_english() {
        let problem = |what| Diagnostic::received(Code::received("W-NEW"), what, Some("listen"));
        let html = render(&problem("venus sings"), Language::French);
        assert!(html.contains("<span lang=\"en\">venus sings.</span>"));
        assert!(html.contains("<span lang=\"en\">listen</span>"));
        assert!(render(&problem("nobody sings"), Language::English).contains("Nobody sings."));
    }

    #[test]
    fn commands_are_code_with_the_real_name() {
        let problem = diagnostic!(E_MESH_SHUT_OUT).for_node("mars", Path::new("/etc/mars.toml"));
        for language in Language::ALL {
            let html = render(&problem, language);
            assert!(
                html.contains("<code>hepto-node node accept mars</code>"),
                "{html}"
            );
        }
    }

    #[test]
    fn unpaired_backtick_stays_text() {
        let markup = with_code_spans("run `a <b>` or ` c");
        assert_eq!(markup.as_str(), "run <code>a &lt;b&gt;</code> or ` c");
    }
}

//! Generates `docs/reference/messages.md`.

use crate::catalog::{Code, File, Sentence};
use crate::template::{self, OWN_CONFIG, OWN_NAME, Piece};

const HEADER: &str = "\
<!-- `make messages` generates this page from crates/hepto-diagnostic/catalog. -->
# Message codes

Search this page for the code: codes are stable across versions, while the wording here may summarize several messages.

- `E-` is an error, `W-` a warning and `I-` information.
- A code with several messages has a stable *variant* for each, in italics here and as `variant` in [JSON](commands.md#json).
- Words in capitals, such as NAME, are placeholders.
- `hepto-node status` lists a node's current problems with their fixes. Those marked as *hints* may be permanent and raise no alert.
";

/// Returns the page: one table for each file of the catalog.
pub fn page(files: &[File]) -> String {
    let anchor = |name: &str| format!("<a id=\"{}\"></a>", name.to_lowercase());
    let mut page = HEADER.to_owned();
    for file in files {
        page += &format!("\n## {}\n\n", file.title);
        if !file.anchors.is_empty() {
            page.extend(file.anchors.iter().map(|name| anchor(name)));
            page += "\n\n";
        }
        page += "| code | message | fix |\n|---|---|---|\n";
        for code in &file.codes {
            let hint = if code.is_hint { " (hint)" } else { "" };
            let mut label = format!("{}`{}`{hint}", anchor(&code.name), code.name);
            let mut note = code
                .reference_note
                .as_ref()
                .map(|note| format!("<br>{note}"));
            for Row {
                variants,
                message,
                fix,
            } in rows(code)
            {
                let label = [std::mem::take(&mut label), variants.join(", ")].join(" ");
                let label = label.trim();
                let note = note.take().unwrap_or_default();
                page += &format!("| {label} | {message}{note} | {fix} |\n");
            }
        }
    }
    page
}

/// The cells for the variants that read the same.
struct Row {
    variants: Vec<String>,
    message: String,
    fix: String,
}

/// Returns each distinct message of a code with its fix.
fn rows(code: &Code) -> Vec<Row> {
    let mut rows = Vec::<Row>::new();
    for message in &code.messages {
        let text = code.reference_message.clone();
        let mut text = text.unwrap_or_else(|| cell(&message.message));
        if let Some(why) = &message.why {
            text += &format!("<br>Why: {}", cell(why));
        }
        let fix = code.reference_fix.clone();
        let fix = fix.or_else(|| message.fix.as_ref().map(cell));
        let none = if code.name.starts_with("I-") {
            "nothing"
        } else {
            ""
        };
        let fix = fix.unwrap_or_else(|| none.into());
        let variant = message.variant.iter().map(|name| format!("*{name}*"));
        match rows
            .iter_mut()
            .find(|row| row.message == text && row.fix == fix)
        {
            Some(row) => row.variants.extend(variant),
            None => rows.push(Row {
                variants: variant.collect(),
                message: text,
                fix,
            }),
        }
    }
    rows
}

/// Renders a sentence on one line, with its placeholders in capitals and Markdown escaped.
fn cell(sentence: &Sentence) -> String {
    let pieces = template::parse(&sentence.english).unwrap_or_default();
    let render = |piece: Piece<'_>| match piece {
        Piece::Literal(text) => text.to_owned(),
        Piece::Placeholder { name, .. } => {
            let own = [OWN_NAME, OWN_CONFIG].into_iter().find(|own| own.0 == name);
            own.map_or_else(|| name.to_uppercase(), |own| own.1.to_owned())
        }
    };
    let text: String = pieces.into_iter().map(render).collect();
    let text = text.split_whitespace().collect::<Vec<_>>().join(" ");
    let mut spans: Vec<String> = text.split('`').map(str::to_owned).collect();
    for prose in spans.iter_mut().step_by(2) {
        *prose = prose.replace('*', "\\*").replace('<', "\\<");
    }
    spans.join("`").replace('|', "\\|")
}

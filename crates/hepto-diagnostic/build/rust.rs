//! Generates the constants of `Code`, and a struct for each message whose fields are its arguments.

use crate::catalog::{Arguments, Code, File, Message, Sentence};

fn identifier(code: &Code) -> String {
    code.name.replace('-', "_")
}

/// Returns the `impl Code` block.
pub fn codes(files: &[File]) -> String {
    let mut codes: Vec<&Code> = files.iter().flat_map(|file| &file.codes).collect();
    codes.sort_by_key(|code| &code.name);
    let mut constants = String::new();
    let mut all = String::new();
    let mut hints = String::new();
    for code in codes {
        let name = &code.name;
        let identifier = identifier(code);
        constants += &format!("/// `{name}`.\npub const {identifier}: Code = Code({name:?});\n");
        all += &format!("Code::{identifier},");
        if code.is_hint {
            hints += &format!("Code::{identifier},");
        }
    }
    format!(
        "impl Code {{\n{constants}/// All codes of the catalog, sorted.\n\
         pub const ALL: &[Code] = &[{all}];\nconst HINTS: &[Code] = &[{hints}];\n}}\n"
    )
}

/// Returns the items of the module `generated`.
pub fn constructors(files: &[File]) -> String {
    let mut items = String::new();
    for code in files.iter().flat_map(|file| &file.codes) {
        let identifier = identifier(code);
        let constructors = code
            .messages
            .iter()
            .map(|variant| message(&identifier, variant));
        let constructors: String = constructors.collect();
        match code.messages[0].variant {
            Some(_) => items += &format!("pub mod {identifier} {{\n{constructors}}}\n"),
            None => items += &constructors,
        }
    }
    items += "pub mod text {\n";
    for (name, text) in files.iter().flat_map(|file| &file.texts) {
        let data = format!("crate::text::Template = {}", template(text));
        items += &constructor(name, &text.arguments, "crate::Text", &data);
    }
    items + "}\n"
}

fn message(code: &str, message: &Message) -> String {
    let optional = |sentence: &Option<Sentence>| match sentence {
        Some(sentence) => format!("Some({})", template(sentence)),
        None => "None".to_owned(),
    };
    let data = format!(
        "crate::diagnostic::Entry = crate::diagnostic::Entry {{ \
         code: crate::Code::{code}, message: {}, why: {}, fix: {} }}",
        template(&message.message),
        optional(&message.why),
        optional(&message.fix),
    );
    let name = message.variant.as_deref().unwrap_or(code);
    constructor(name, &message.arguments, "crate::Diagnostic", &data)
}

fn template(sentence: &Sentence) -> String {
    format!(
        "crate::text::Template {{ english: {:?}, french: {:?}, is_summary: {} }}",
        sentence.english, sentence.french, sentence.is_summary
    )
}

/// Returns a struct whose `build` calls `output::new`. `data` is the type and value of the static
/// that it passes.
fn constructor(name: &str, arguments: &Arguments, output: &str, data: &str) -> String {
    let mut fields = String::new();
    let mut values = String::new();
    for (name, kind) in arguments {
        let (field_type, value) = match kind.as_str() {
            "duration" => ("std::time::Duration", format!("Duration(*self.{name})")),
            "text" => ("crate::Text", format!("Text(self.{name}.clone())")),
            _ => (
                "dyn std::fmt::Display",
                format!("Plain(self.{name}.to_string())"),
            ),
        };
        fields += &format!("pub {name}: &'a {field_type},");
        values += &format!("({name:?}, crate::text::Value::{value}),");
    }
    let (declared, elided) = if arguments.is_empty() {
        ("", "")
    } else {
        ("<'a>", "<'_>")
    };
    format!(
        "pub struct {name}{declared} {{ {fields} }}\n\
         impl {name}{elided} {{ pub fn build(self) -> {output} {{ \
         static DATA: {data}; {output}::new(&DATA, vec![{values}]) }} }}\n"
    )
}

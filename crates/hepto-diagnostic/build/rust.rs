//! Generates the constants of `Code`, and a struct for each message whose fields are its arguments.

use crate::attributes::Attributes;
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

/// Returns the `impl Rules` block. It matches, because a table of pointers would stay resident.
pub fn rules(files: &[File]) -> String {
    let mut arms = String::new();
    for code in files.iter().flat_map(|file| &file.codes) {
        let name = &code.name;
        let value = |attributes: &Attributes| {
            let causes = attributes.caused_by.iter();
            let causes: Vec<_> = causes.map(|cause| format!("CausedBy::{cause}")).collect();
            format!(
                "Rules {{ scope: Scope::{}, caused_by: &[{}], is_urgent: {} }}",
                code.scope,
                causes.join(", "),
                attributes.is_urgent
            )
        };
        let inherited = value(&code.attributes);
        for message in &code.messages {
            let own = value(&message.attributes);
            if own != inherited {
                arms += &format!("({name:?}, {:?}) => {own},\n", message.variant);
            }
        }
        let attributes = &code.attributes;
        if code.scope != "Node" || attributes.is_urgent || !attributes.caused_by.is_empty() {
            arms += &format!("({name:?}, _) => {inherited},\n");
        }
    }
    format!(
        "impl Rules {{\n/// Returns those of a message. An unknown variant has those of its code.\n\
         pub fn of(code: &str, variant: Option<&str>) -> Rules {{\n\
         match (code, variant) {{\n{arms}_ => Rules::default(),\n}} }} }}\n"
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
        items += &constructor(
            name,
            &text.arguments,
            "crate::Text",
            &data,
            &format!("{name:?}"),
        );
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
         code: crate::Code::{code}, message: {}, why: {}, fix: {}, assumes_full_disk: {} }}",
        template(&message.message),
        optional(&message.why),
        optional(&message.fix),
        message.attributes.assumes_full_disk,
    );
    let name = message.variant.as_deref().unwrap_or(code);
    let subjects = message.subjects.iter();
    let subjects: Vec<_> = subjects
        .map(|(role, template)| format!("{}={template}", role.as_str()))
        .collect();
    let extra = format!("{:?}, {:?}", message.variant, subjects.join("\n"));
    constructor(name, &message.arguments, "crate::Diagnostic", &data, &extra)
}

fn template(sentence: &Sentence) -> String {
    format!(
        "crate::text::Template {{ english: {:?}, french: {:?}, is_summary: {} }}",
        sentence.english, sentence.french, sentence.is_summary
    )
}

/// Returns a struct whose `build` calls `output::new`. `data` is the type and value of the static
/// that it passes, and `extra` the parameters that follow the arguments.
fn constructor(name: &str, arguments: &Arguments, output: &str, data: &str, extra: &str) -> String {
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
         static DATA: {data}; {output}::new(&DATA, vec![{values}], {extra}) }} }}\n"
    )
}

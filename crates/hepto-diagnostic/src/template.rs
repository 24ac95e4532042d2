//! The syntax of the catalog's templates. The build script includes this module too.

/// The placeholder for the name of the node that reports a diagnostic, and its default.
pub const OWN_NAME: (&str, &str) = ("self.name", "NAME");

/// The placeholder for the path of that node's config file, and its default.
pub const OWN_CONFIG: (&str, &str) = ("self.config", "FILE");

/// A part of a template.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Piece<'a> {
    /// Text to copy.
    Literal(&'a str),
    /// `{name}` or `{name:kind}`.
    Placeholder {
        /// The argument's name.
        name: &'a str,
        /// The argument's kind; empty for anything that implements `Display`.
        kind: &'a str,
    },
}

/// Splits a template, in which `{{` and `}}` stand for braces. Returns `None` for an unpaired brace.
pub fn parse(template: &str) -> Option<Vec<Piece<'_>>> {
    let mut pieces = Vec::new();
    let mut rest = template;
    while let Some(start) = find_brace(rest) {
        pieces.push(Piece::Literal(&rest[..start]));
        rest = &rest[start..];
        if rest.starts_with("{{") || rest.starts_with("}}") {
            pieces.push(Piece::Literal(&rest[..1]));
            rest = &rest[2..];
        } else {
            let (placeholder, after) = rest.strip_prefix('{')?.split_once('}')?;
            let (name, kind) = placeholder.split_once(':').unwrap_or((placeholder, ""));
            pieces.push(Piece::Placeholder { name, kind });
            rest = after;
        }
    }
    pieces.push(Piece::Literal(rest));
    Some(pieces)
}

/// A search for one character uses `memchr`, which is fast in debug builds too.
fn find_brace(text: &str) -> Option<usize> {
    [text.find('{'), text.find('}')].into_iter().flatten().min()
}

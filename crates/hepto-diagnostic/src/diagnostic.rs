//! The diagnostic type and its JSON form.

use std::borrow::Cow;
use std::fmt;
use std::path::Path;

use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde::{Deserialize, Serialize};

use crate::template::{OWN_CONFIG, OWN_NAME};
use crate::text::{Arguments, Template, english};
use crate::{Code, Details, Exit, Role, Text};

/// One message of the catalog.
pub(crate) struct Entry {
    pub code: Code,
    pub message: Template,
    pub why: Option<Template>,
    pub fix: Option<Template>,
    /// Whether the fix of a failed write assumes its usual cause.
    pub assumes_full_disk: bool,
}

/// An error, warning or notice: a stable code, a message and a suggested fix. Create one with
/// [`diagnostic!`](crate::diagnostic).
///
/// `Display` prints all three. In JSON it is `{code, what, fix}`, in English, and its [`Details`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "Json", into = "Json")]
pub struct Diagnostic(Box<Parts>);

#[derive(Debug, Clone, PartialEq, Eq)]
struct Parts {
    code: Code,
    message: Text,
    why: Option<Text>,
    fix: Option<Text>,
    exit: Exit,
    details: Details,
}

impl Diagnostic {
    /// `subjects` has a line `ROLE=TEMPLATE` for each subject. A template may yield a list.
    pub(crate) fn new(
        entry: &'static Entry,
        arguments: Arguments,
        variant: Option<&str>,
        subjects: &str,
    ) -> Diagnostic {
        let text = |template| Text::new(template, arguments.clone(), "");
        let message = text(&entry.message);
        let mut details = Details {
            variant: variant.map(str::to_owned),
            subjects: Some(Default::default()),
            causes: Vec::new(),
        };
        message.collect_causes(&mut details.causes);
        for (role, template) in subjects.lines().filter_map(|line| line.split_once('=')) {
            let role = Role::parse(role).expect("the build script validates roles");
            for name in english(template, &arguments).split(", ") {
                details.add(role, name);
            }
        }
        let diagnostic = Diagnostic(Box::new(Parts {
            code: entry.code,
            message,
            why: entry.why.as_ref().map(text),
            fix: entry.fix.as_ref().map(text),
            exit: Exit::Failed,
            details,
        }));
        if entry.assumes_full_disk && diagnostic.has_disk_error() {
            return diagnostic.with_fix(crate::text!(failed_disk_fix));
        }
        diagnostic
    }

    /// Returns whether it quotes `EIO` or `EROFS`.
    pub fn has_disk_error(&self) -> bool {
        self.0.message.quotes_disk_error()
    }

    /// Rebuilds a diagnostic that another process reported. It has no French text, and no details.
    pub fn received(code: Code, message: &str, fix: Option<&str>) -> Diagnostic {
        Diagnostic(Box::new(Parts {
            code,
            message: Text::verbatim(message),
            why: None,
            fix: fix.map(Text::verbatim),
            exit: Exit::Failed,
            details: Details::default(),
        }))
    }

    /// Returns the diagnostic as another process reads it from JSON.
    pub fn to_received(&self) -> Diagnostic {
        Json::from(self.clone()).into()
    }

    /// Returns the variant, the subjects and the causes.
    pub fn details(&self) -> &Details {
        &self.0.details
    }

    /// Returns the stable code.
    pub fn code(&self) -> Code {
        self.0.code
    }

    /// Returns what happened, in English: one sentence without a full stop.
    pub fn message(&self) -> String {
        self.0.message.to_string()
    }

    /// Returns why it matters, in English. Only preflight checks have this.
    pub fn why(&self) -> Option<String> {
        self.0.why.as_ref().map(Text::to_string)
    }

    /// Returns the setting or command that fixes the problem, in English.
    pub fn fix(&self) -> Option<String> {
        self.0.fix.as_ref().map(Text::to_string)
    }

    /// Returns the fix, or a generic troubleshooting hint if none is known.
    pub fn fix_or_default(&self) -> String {
        let default = "hepto-node diagnose collects information for troubleshooting";
        self.fix().unwrap_or_else(|| default.into())
    }

    /// Returns the message, to translate it or to nest it in another one.
    pub fn message_text(&self) -> &Text {
        &self.0.message
    }

    /// Returns the fix, to translate it or to nest it in another one.
    pub fn fix_text(&self) -> Option<&Text> {
        self.0.fix.as_ref()
    }

    /// Returns the exit code of a command that fails with this diagnostic. The default is 1.
    pub fn exit(&self) -> Exit {
        self.0.exit
    }

    /// Replaces the message, usually with one that adds context to it.
    #[must_use]
    pub fn with_message(mut self, message: Text) -> Diagnostic {
        self.0.message = message;
        self
    }

    /// Replaces or removes the fix, where the caller knows better than the catalog.
    #[must_use]
    pub fn with_fix(mut self, fix: impl Into<Option<Text>>) -> Diagnostic {
        self.0.fix = fix.into();
        self
    }

    /// Adds a subject that the catalog cannot derive from the arguments.
    #[must_use]
    pub fn with_subject(mut self, role: Role, name: &str) -> Diagnostic {
        self.0.details.add(role, name);
        self
    }

    /// Adds the subjects of a list that the message abbreviates.
    #[must_use]
    pub fn with_subjects(self, role: Role, names: &[String]) -> Diagnostic {
        let names = names.iter();
        names.fold(self, |diagnostic, name| diagnostic.with_subject(role, name))
    }

    /// Records that the message quotes another diagnostic, whose absent nodes become its own.
    #[must_use]
    pub fn with_cause(mut self, cause: &Diagnostic) -> Diagnostic {
        let theirs = cause.details();
        // That of an earlier release is known only by its text.
        if theirs.subjects.is_some() {
            let causes = &mut self.0.details.causes;
            *causes = vec![cause.code().to_string()];
            causes.extend(theirs.variant.iter().chain(&theirs.causes).cloned());
        }
        for node in theirs.names(Role::Unreachable) {
            self.0.details.add(Role::Unreachable, node);
        }
        self
    }

    /// Replaces the details with those that another process reported.
    #[must_use]
    pub fn with_details(mut self, details: Details) -> Diagnostic {
        self.0.details = details;
        self
    }

    /// Sets the exit code.
    #[must_use]
    pub fn with_exit(mut self, exit: Exit) -> Diagnostic {
        self.0.exit = exit;
        self
    }

    /// Fills in `{self.name}` and `{self.config}`, which otherwise read `NAME` and `FILE`.
    #[must_use]
    pub fn for_node(mut self, name: &str, config: &Path) -> Diagnostic {
        let Parts {
            message, why, fix, ..
        } = &mut *self.0;
        for text in [Some(message), why.as_mut(), fix.as_mut()]
            .into_iter()
            .flatten()
        {
            text.set(OWN_NAME.0, name);
            text.set(OWN_CONFIG.0, &config.to_string_lossy());
        }
        self
    }

    /// Logs the diagnostic as an error, for failures that do not stop the node.
    pub fn log(&self) {
        let code = self.code().as_str();
        let fix = self.fix_or_default();
        tracing::error!(code, fix, "{}", self.0.message);
    }
}

impl fmt::Display for Diagnostic {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "[{}] {}", self.0.code, self.0.message)?;
        match &self.0.fix {
            Some(fix) => write!(f, "\n  fix: {fix}"),
            None => Ok(()),
        }
    }
}

impl std::error::Error for Diagnostic {}

/// A problem and its fix.
#[derive(Serialize, Deserialize, JsonSchema)]
struct Json {
    /// The message code, which is stable across versions.
    code: Code,
    /// Description of the problem.
    what: String,
    /// The suggested fix.
    fix: Option<String>,
    #[serde(flatten)]
    details: Details,
}

impl From<Json> for Diagnostic {
    fn from(json: Json) -> Diagnostic {
        Diagnostic::received(json.code, &json.what, json.fix.as_deref()).with_details(json.details)
    }
}

impl From<Diagnostic> for Json {
    fn from(diagnostic: Diagnostic) -> Json {
        Json {
            code: diagnostic.code(),
            what: diagnostic.message(),
            fix: diagnostic.fix(),
            details: diagnostic.0.details,
        }
    }
}

impl JsonSchema for Diagnostic {
    /// The name in the published schemas.
    fn schema_name() -> Cow<'static, str> {
        "Problem".into()
    }

    fn json_schema(generator: &mut SchemaGenerator) -> Schema {
        Json::json_schema(generator)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn json_of_a_later_version_round_trips() {
        let sent = json!({"code": "W-LATER", "what": "it rains", "fix": null});
        let received: Diagnostic = serde_json::from_value(sent.clone()).expect("a diagnostic");
        assert_eq!(received.to_string(), "[W-LATER] it rains");
        assert_eq!(serde_json::to_value(&received).expect("JSON"), sent);
    }

    #[test]
    fn json_has_the_variant_and_the_subjects() {
        let late = crate::diagnostic!(
            W_VOLUME_LATE::none,
            volume = "blog/data",
            node = "pluto",
            primary = "mars"
        );
        let json = serde_json::to_value(&late).expect("JSON");
        assert_eq!(json["variant"], "none");
        let subjects = json!({
            "backup_node": ["pluto"],
            "claim": ["blog/data"],
            "namespace": ["blog"],
            "node": ["mars"],
        });
        assert_eq!(json["subjects"], subjects);
        assert_eq!(serde_json::from_value::<Diagnostic>(json).ok(), Some(late));
    }

    #[test]
    fn causes_ignore_subjects_paths_and_numbers() {
        let causes = |volume: &str, error: &str| {
            let problem = crate::diagnostic!(W_BACKUP_JOB, volume, error);
            problem.details().causes.clone()
        };
        let full = causes("blog/data", "/srv/a: 12 bytes: no space left");
        assert_eq!(full, causes("shop/db", "/srv/b: 345 bytes: no space left"));
        assert_ne!(full, causes("blog/data", "/srv/a: 12 bytes: access denied"));
    }

    #[test]
    fn commands_name_the_reporting_node() {
        let revoked = crate::diagnostic!(E_MESH_SHUT_OUT);
        assert!(revoked.to_string().contains("node accept NAME"));
        let revoked = revoked.for_node("mars", Path::new("/etc/hepto/mars.toml"));
        assert!(revoked.to_string().contains("node accept mars"));
        let fix = revoked.fix_text().and_then(Text::french).expect("French");
        assert!(fix.text.contains("node accept mars"));
    }
}

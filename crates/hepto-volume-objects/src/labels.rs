//! Label selectors, in the syntax of `kubectl --selector`.

use std::fmt;
use std::str::FromStr;

use serde_json::Value;

/// Requirements that must all hold.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LabelSelector {
    text: String,
    requirements: Vec<Requirement>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct Requirement {
    key: String,
    /// `None` stands for any value.
    values: Option<Vec<String>>,
    is_negated: bool,
}

/// The text is not a label selector.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("write a label selector as for kubectl, such as app=blog or 'app in (blog,database)'")]
pub struct SelectorError;

impl LabelSelector {
    /// `labels` is a JSON object, or null.
    pub(super) fn matches(&self, labels: &Value) -> bool {
        self.requirements.iter().all(|requirement| {
            let is_present = labels[&requirement.key].as_str().is_some_and(|value| {
                let values = requirement.values.as_ref();
                values.is_none_or(|values| values.iter().any(|allowed| allowed == value))
            });
            is_present != requirement.is_negated
        })
    }
}

impl FromStr for LabelSelector {
    type Err = SelectorError;

    fn from_str(text: &str) -> Result<LabelSelector, SelectorError> {
        let mut is_in_set = false;
        let parts = text.split(|character| {
            is_in_set = (is_in_set || character == '(') && character != ')';
            character == ',' && !is_in_set
        });
        let requirements = parts.map(|part| parse(part.trim()).ok_or(SelectorError));
        Ok(LabelSelector {
            text: text.into(),
            requirements: requirements.collect::<Result<_, _>>()?,
        })
    }
}

impl fmt::Display for LabelSelector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

fn is_name_character(character: char) -> bool {
    character.is_ascii_alphanumeric() || matches!(character, '-' | '_' | '.' | '/')
}

fn parse(text: &str) -> Option<Requirement> {
    let is_absence = text.starts_with('!');
    let text = text.strip_prefix('!').unwrap_or(text).trim_start();
    let rest = text.trim_start_matches(is_name_character);
    let key = text.strip_suffix(rest).filter(|key| !key.is_empty())?;
    let rest = rest.trim_start();
    let mut requirement = Requirement {
        key: key.into(),
        values: None,
        is_negated: is_absence,
    };
    if rest.is_empty() {
        return Some(requirement);
    }
    let mut operators = ["!=", "==", "=", "notin", "in"].into_iter();
    let operator = operators.find(|operator| !is_absence && rest.starts_with(operator))?;
    let mut operand = rest[operator.len()..].trim_start();
    if operator.ends_with("in") {
        operand = operand.strip_prefix('(')?.strip_suffix(')')?;
    }
    let values: Vec<_> = operand
        .split(',')
        .map(|value| value.trim().to_owned())
        .collect();
    let is_valid = values
        .iter()
        .all(|value| value.chars().all(is_name_character));
    requirement.is_negated = matches!(operator, "!=" | "notin");
    requirement.values = Some(values);
    is_valid.then_some(requirement)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn selectors_match_as_in_kubectl() {
        let labels = json!({ "app": "blog", "example.org/tier": "web" });
        let matches = |text: &str| text.parse::<LabelSelector>().unwrap().matches(&labels);
        for text in [
            "app=blog",
            "app == blog, example.org/tier",
            "app in (wiki, blog),!other",
            "app!=wiki,other!=x,other notin (x)",
        ] {
            assert!(matches(text), "{text}");
        }
        for text in [
            "app=blo",
            "app=",
            "!app",
            "other",
            "app notin (a,blog)",
            "app=blog,x=y",
        ] {
            assert!(!matches(text), "{text}");
        }
    }

    #[test]
    fn malformed_selector_does_not_select_everything() {
        for text in [
            "",
            " ",
            "app=blog,",
            "=blog",
            "app: blog",
            "!app=x",
            "app in blog",
            "app in (a",
            "a=b=c",
        ] {
            assert_eq!(text.parse::<LabelSelector>(), Err(SelectorError), "{text}");
        }
    }
}

//! Names of clusters and nodes: lower-case LDH labels (RFC 1123 §2.1), parsed once and trusted from
//! then on.

use std::fmt;
use std::str::FromStr;

use hepto_diagnostic::{Diagnostic, diagnostic, impl_error};
use serde::{Deserialize, Serialize};
use smol_str::SmolStr;

/// Maximum length of a node name in bytes: one DNS label.
pub const NODE_MAX: usize = 63;
/// Maximum length of a cluster name in bytes. The path `/run/hepto/<cluster>.<node>/control.sock`
/// must fit the 107 bytes of a socket path.
pub const CLUSTER_MAX: usize = 15;

/// An invalid node or cluster name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NameError {
    /// The name is empty.
    Empty {
        /// `node` or `cluster`.
        what: &'static str,
    },
    /// The name exceeds the length limit.
    Long {
        /// `node` or `cluster`.
        what: &'static str,
        /// The rejected name.
        name: String,
        /// Length of the name in bytes.
        length: usize,
        /// The limit in bytes.
        limit: usize,
    },
    /// A character outside `a-z`, `0-9`, `-`.
    Character {
        /// `node` or `cluster`.
        what: &'static str,
        /// The rejected name.
        name: String,
        /// The first character that is not allowed.
        found: char,
    },
    /// The name starts or ends with a hyphen.
    Hyphen {
        /// `node` or `cluster`.
        what: &'static str,
        /// The rejected name.
        name: String,
    },
    /// An all-digit name is parsed as an address by some resolvers and as a number in YAML.
    Digits {
        /// `node` or `cluster`.
        what: &'static str,
        /// The rejected name.
        name: String,
    },
    /// `localhost` always means the machine itself.
    Localhost {
        /// `node` or `cluster`.
        what: &'static str,
    },
}

impl NameError {
    /// Returns the code, message and fix.
    pub fn diagnostic(&self) -> Diagnostic {
        match self {
            NameError::Empty { what } => diagnostic!(E_NAME_EMPTY, kind = what),
            NameError::Long {
                what,
                name,
                length,
                limit,
            } => diagnostic!(E_NAME_LONG, kind = what, name, length, limit),
            NameError::Character { what, name, found } => {
                diagnostic!(E_NAME_CHARACTER, kind = what, name, character = found)
            }
            NameError::Hyphen { what, name } => diagnostic!(E_NAME_HYPHEN, kind = what, name),
            NameError::Digits { what, name } => diagnostic!(E_NAME_DIGITS, kind = what, name),
            NameError::Localhost { what } => diagnostic!(E_NAME_LOCALHOST, kind = what),
        }
    }
}

impl_error!(NameError);

fn check(what: &'static str, name: &str, limit: usize) -> Result<(), NameError> {
    let owned = || name.to_owned();
    if name.is_empty() {
        return Err(NameError::Empty { what });
    }
    let allowed = |c: &char| c.is_ascii_lowercase() || c.is_ascii_digit() || *c == '-';
    if let Some(found) = name.chars().find(|c| !allowed(c)) {
        return Err(NameError::Character {
            what,
            name: owned(),
            found,
        });
    }
    if name.len() > limit {
        return Err(NameError::Long {
            what,
            name: owned(),
            length: name.len(),
            limit,
        });
    }
    if name.starts_with('-') || name.ends_with('-') {
        return Err(NameError::Hyphen {
            what,
            name: owned(),
        });
    }
    if name.bytes().all(|b| b.is_ascii_digit()) {
        return Err(NameError::Digits {
            what,
            name: owned(),
        });
    }
    if name == "localhost" {
        return Err(NameError::Localhost { what });
    }
    Ok(())
}

macro_rules! name {
    ($(#[$doc:meta])* $type:ident, $what:literal, $limit:expr) => {
        $(#[$doc])*
        #[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        #[serde(try_from = "String", into = "String")]
        pub struct $type(SmolStr);

        impl $type {
            /// The name as text.
            pub fn as_str(&self) -> &str {
                &self.0
            }
        }

        impl FromStr for $type {
            type Err = NameError;

            fn from_str(text: &str) -> Result<Self, NameError> {
                check($what, text, $limit)?;
                Ok(Self(SmolStr::new(text)))
            }
        }

        impl TryFrom<String> for $type {
            type Error = NameError;

            fn try_from(text: String) -> Result<Self, NameError> {
                text.parse()
            }
        }

        impl From<$type> for String {
            fn from(name: $type) -> String {
                name.0.into()
            }
        }

        impl AsRef<str> for $type {
            fn as_ref(&self) -> &str {
                &self.0
            }
        }

        impl std::ops::Deref for $type {
            type Target = str;

            fn deref(&self) -> &str {
                &self.0
            }
        }

        impl std::borrow::Borrow<str> for $type {
            fn borrow(&self) -> &str {
                &self.0
            }
        }

        impl fmt::Display for $type {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.pad(&self.0)
            }
        }

        impl fmt::Debug for $type {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Debug::fmt(self.0.as_str(), f)
            }
        }
    };
}

name!(
    /// A node's name in the overlay, the hosts file and Kubernetes. Unique in its cluster.
    NodeName,
    "node",
    NODE_MAX
);
name!(
    /// A cluster's name. It separates keys, addresses and namespaces of clusters on one host.
    ClusterName,
    "cluster",
    CLUSTER_MAX
);

#[cfg(test)]
mod tests {
    use hepto_diagnostic::Code;

    use super::*;

    #[test]
    fn dns_labels_are_valid_names() {
        for text in ["a", "mars", "node-1", "1a", "xn--abc", &"a".repeat(63)] {
            assert_eq!(text.parse::<NodeName>().expect(text).as_str(), text);
        }
        assert!("a".repeat(15).parse::<ClusterName>().is_ok());
    }

    #[test]
    fn each_error_has_its_own_code() {
        let code = |text: &str| text.parse::<NodeName>().expect_err(text).code();
        assert_eq!(code(""), Code::E_NAME_EMPTY);
        assert_eq!(code(&"a".repeat(64)), Code::E_NAME_LONG);
        assert_eq!(code("Mars"), Code::E_NAME_CHARACTER);
        assert_eq!(code("mars.example"), Code::E_NAME_CHARACTER);
        assert_eq!(code("mä"), Code::E_NAME_CHARACTER);
        assert_eq!(code("-a"), Code::E_NAME_HYPHEN);
        assert_eq!(code("a-"), Code::E_NAME_HYPHEN);
        assert_eq!(code("123"), Code::E_NAME_DIGITS);
        assert_eq!(code("localhost"), Code::E_NAME_LOCALHOST);
        assert_eq!(
            "a".repeat(16)
                .parse::<ClusterName>()
                .expect_err("long")
                .code(),
            Code::E_NAME_LONG
        );
    }

    #[test]
    fn deserialization_validates_names() {
        assert!(NodeName::try_from("UPPER".to_owned()).is_err());
        assert_eq!(
            format!("{:>6}", "mars".parse::<NodeName>().expect("valid name")),
            "  mars"
        );
    }
}

//! The password of a volume's repositories.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Deserializer, Serialize, Serializer};
use zeroize::Zeroizing;

use crate::cipher::random;
use crate::error::Error;

/// 32 random bytes in hexadecimal. Stock restic accepts the text as the repository's password.
#[derive(Clone, PartialEq, Eq)]
pub struct Password(Zeroizing<String>);

impl Password {
    /// Returns a new random password.
    pub fn generate() -> Self {
        let bytes = Zeroizing::new(random::<32>());
        Self(Zeroizing::new(hex::encode(bytes.as_slice())))
    }

    /// Returns the secret text.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl FromStr for Password {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        let valid = text.len() == 64
            && text
                .bytes()
                .all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'));
        valid
            .then(|| Self(Zeroizing::new(text.to_owned())))
            .ok_or(Error::InvalidPassword)
    }
}

impl fmt::Debug for Password {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("Password(..)")
    }
}

impl Serialize for Password {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.as_str())
    }
}

impl<'de> Deserialize<'de> for Password {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Zeroizing::new(String::deserialize(deserializer)?)
            .parse()
            .map_err(serde::de::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn password_round_trips_and_is_not_logged() {
        let password = Password::generate();
        assert_ne!(password, Password::generate());
        assert_eq!(
            serde_json::from_str::<Password>(&serde_json::to_string(&password).unwrap()).unwrap(),
            password
        );
        assert!(!format!("{password:?}").contains(password.as_str()));
        for text in ["", "secret", &"G".repeat(64), &"a".repeat(65)] {
            assert!(matches!(
                text.parse::<Password>(),
                Err(Error::InvalidPassword)
            ));
        }
    }
}

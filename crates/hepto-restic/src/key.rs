//! The JSON of key files, and of the master key in them.

use serde::{Deserialize, Serialize};
use zeroize::Zeroize;

/// The only unencrypted file of a repository.
#[derive(Serialize, Deserialize)]
pub(crate) struct KeyFile {
    pub kdf: String,
    /// `N`, `r` and `p` are scrypt's parameters.
    #[serde(rename = "N")]
    pub n: u32,
    pub r: u32,
    pub p: u32,
    /// The JSON of the [`MasterKey`], encrypted with the key that scrypt derives from the password.
    #[serde(with = "base64_bytes")]
    pub data: Vec<u8>,
    #[serde(with = "base64_bytes")]
    pub salt: Vec<u8>,
}

/// The keys that encrypt and authenticate all other files.
#[derive(Serialize, Deserialize)]
pub(crate) struct MasterKey {
    pub mac: MacKey,
    #[serde(with = "base64_bytes")]
    pub encrypt: [u8; 32],
}

/// The two halves of a Poly1305-AES key.
#[derive(Serialize, Deserialize)]
pub(crate) struct MacKey {
    #[serde(with = "base64_bytes")]
    pub k: [u8; 16],
    #[serde(with = "base64_bytes")]
    pub r: [u8; 16],
}

impl Drop for MasterKey {
    fn drop(&mut self) {
        self.encrypt.zeroize();
        self.mac.k.zeroize();
        self.mac.r.zeroize();
    }
}

/// Go's JSON encoding of a byte slice.
mod base64_bytes {
    use base64::prelude::{BASE64_STANDARD, Engine};
    use serde::de::Error;
    use serde::{Deserialize, Deserializer, Serializer};
    use zeroize::Zeroizing;

    pub fn serialize<S: Serializer>(bytes: &[u8], serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&Zeroizing::new(BASE64_STANDARD.encode(bytes)))
    }

    pub fn deserialize<'de, D, T>(deserializer: D) -> Result<T, D::Error>
    where
        D: Deserializer<'de>,
        T: for<'a> TryFrom<&'a [u8]>,
    {
        let text = Zeroizing::new(String::deserialize(deserializer)?);
        let bytes = Zeroizing::new(BASE64_STANDARD.decode(&*text).map_err(Error::custom)?);
        T::try_from(&bytes).map_err(|_| Error::custom("a key has the wrong length"))
    }
}

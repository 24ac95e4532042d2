//! The validated `[ddns]` section.

use std::path::PathBuf;

use hepto_ddns::{Settings, is_valid_token};
use hepto_diagnostic::{Diagnostic, diagnostic};
use schemars::JsonSchema;
use serde::Serialize;
use zeroize::Zeroizing;

use crate::secret_file;

/// A DNS name that the node keeps pointing to its public addresses.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Ddns {
    /// The name and its provider.
    pub settings: Settings,
    /// The token is read for each update, so that it can be replaced without a reload.
    pub token_file: PathBuf,
}

impl Ddns {
    /// Reads the token. Like [`secret_file::read_lenient`], returns a wrong mode or owner with it.
    ///
    /// # Errors
    /// The file is missing or unreadable, or is not a single line of text.
    pub fn read_token(
        &self,
    ) -> Result<(Zeroizing<String>, Option<secret_file::Error>), Diagnostic> {
        let path = self.token_file.display();
        match secret_file::read_lenient(&self.token_file) {
            Ok((token, exposed)) if is_valid_token(&token) => Ok((token, exposed)),
            Ok(_) | Err(secret_file::Error::Content(_)) => {
                Err(diagnostic!(E_DDNS_TOKEN::content, path))
            }
            Err(secret_file::Error::Absent(_) | secret_file::Error::Empty(_)) => {
                Err(diagnostic!(E_DDNS_TOKEN::missing, path))
            }
            Err(error) => Err(error.into()),
        }
    }
}

#[derive(Debug, Serialize, JsonSchema)]
#[schemars(rename = "Ddns")]
pub(crate) struct ShownDdns {
    name: String,
    provider: &'static str,
    token_file: PathBuf,
    #[serde(skip_serializing_if = "Option::is_none")]
    username: Option<String>,
    url: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    families: Option<Vec<&'static str>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    combine_addresses: Option<bool>,
}

impl From<&Ddns> for ShownDdns {
    fn from(ddns: &Ddns) -> Self {
        let settings = &ddns.settings;
        ShownDdns {
            name: settings.name.clone(),
            provider: settings.provider.name(),
            token_file: ddns.token_file.clone(),
            username: settings.username.clone(),
            url: settings.url.clone(),
            combine_addresses: settings.combine_addresses.then_some(true),
            families: settings.families.map(|families| {
                let mut names = Vec::new();
                if families.ipv4 {
                    names.push("ipv4");
                }
                if families.ipv6 {
                    names.push("ipv6");
                }
                names
            }),
        }
    }
}

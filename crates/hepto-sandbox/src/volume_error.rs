//! Failures to provide the volumes' storage. They are stored in the cleanup record.

use std::io;
use std::path::{Path, PathBuf};

use hepto_diagnostic::{Diagnostic, diagnostic, impl_error};
use serde::{Deserialize, Serialize};

/// A problem with a volume image or with the bulk storage.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeError {
    path: PathBuf,
    cause: Cause,
    /// The features that make an image unusable. This is no variant of `Cause`, because an earlier
    /// release must be able to read the record after a rollback.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    unsupported_features: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Cause {
    BulkAbsent,
    BulkOnSameDisk,
    PreviousBulkAbsent {
        record: PathBuf,
    },
    ImageUnsupported(String),
    /// No image was created, because the volumes could not be moved into it.
    NotMoved(String),
    ImageMissing,
    ImageDamaged(String),
    ImageUnusable(String),
    /// In bytes.
    NoRoom {
        needed: u64,
        free: u64,
    },
    Io(String),
}

impl Cause {
    pub fn at(self, path: &Path) -> VolumeError {
        VolumeError {
            path: path.into(),
            cause: self,
            unsupported_features: None,
        }
    }
}

/// Returns a function for `map_err`.
pub fn io_error(path: &Path) -> impl Fn(io::Error) -> VolumeError + Copy {
    move |error| Cause::Io(error.to_string()).at(path)
}

impl_error!(VolumeError);

impl VolumeError {
    pub(crate) fn with_unsupported_features(mut self, features: Option<&str>) -> VolumeError {
        self.unsupported_features = features.map(str::to_owned);
        self
    }

    /// Returns the code, message and suggested fix.
    pub fn diagnostic(&self) -> Diagnostic {
        let path = self.path.display();
        if let Some(features) = &self.unsupported_features {
            return diagnostic!(E_VOLUME_STORAGE::image_features, path, features);
        }
        match &self.cause {
            Cause::BulkAbsent => diagnostic!(W_BULK_STORAGE::absent, path),
            Cause::BulkOnSameDisk => diagnostic!(W_BULK_STORAGE::same_disk, path),
            Cause::PreviousBulkAbsent { record } => diagnostic!(
                W_BULK_STORAGE::previous_absent,
                path,
                record = record.display()
            ),
            Cause::ImageUnsupported(error) => diagnostic!(W_VOLUME_IMAGE::unsupported, path, error),
            Cause::NotMoved(error) => diagnostic!(W_VOLUME_IMAGE::not_moved, error),
            Cause::ImageMissing => diagnostic!(E_VOLUME_STORAGE::image_missing, path),
            Cause::ImageDamaged(error) => diagnostic!(E_VOLUME_STORAGE::image_damaged, path, error),
            Cause::ImageUnusable(error) => {
                diagnostic!(E_VOLUME_STORAGE::image_unusable, path, error)
            }
            Cause::NoRoom { needed, free } => diagnostic!(
                E_VOLUME_STORAGE::no_room,
                path,
                needed = needed.div_ceil(1 << 20),
                free = free >> 20
            ),
            Cause::Io(error) => diagnostic!(E_VOLUME_STORAGE::io, path, error),
        }
    }
}

//! Keeps the copy of the config and the keys in the storage current.

use std::time::Duration;

use hepto_base::StateFile;
use hepto_control::state::saved_config::SavedConfig;
use hepto_diagnostic::{Diagnostic, diagnostic};
use hepto_service::{Context, MeshReport, Service, Stopping, View};

/// The overlay key and the dynamic DNS token change without a reload.
const INTERVAL: Duration = Duration::from_secs(10);

/// The service. It accesses the storage only after a change.
pub struct ConfigSaver {
    /// The config in use. Later edits of its file may be invalid.
    text: String,
    file: StateFile<SavedConfig>,
    saved: Option<SavedConfig>,
    problem: Option<Diagnostic>,
}

impl ConfigSaver {
    /// Saves the copy. If the config has been deleted since it was read, the last copy stays.
    pub fn start(context: &Context) -> Option<Self> {
        let file = SavedConfig::file(&context.config.node_directory());
        let mut saver = ConfigSaver {
            text: hepto_config::read_text(&context.config.text_path).ok()?,
            saved: file.read().ok().flatten(),
            file,
            problem: None,
        };
        saver.save();
        Some(saver)
    }

    fn save(&mut self) {
        self.problem = None;
        let current = SavedConfig::collect(&self.text, self.saved.as_ref());
        if self.saved.as_ref() == Some(&current) {
            return;
        }
        match self.file.save(&current) {
            Ok(()) => self.saved = Some(current),
            Err(error) => {
                let path = self.file.path().display();
                self.problem = Some(diagnostic!(W_STORAGE_CONFIG, path, error));
            }
        }
    }
}

impl Service for ConfigSaver {
    fn name(&self) -> &'static str {
        "saved-config"
    }

    fn interval(&self) -> Duration {
        INTERVAL
    }

    fn tick(&mut self, _: &View) {
        self.save();
    }

    fn problems(&self, _: &View, _: &MeshReport) -> Vec<Diagnostic> {
        self.problem.iter().cloned().collect()
    }

    fn stop(mut self: Box<Self>) -> Stopping {
        self.save();
        Box::pin(async {})
    }
}

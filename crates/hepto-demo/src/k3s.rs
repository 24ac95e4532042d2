//! The demo's k3s and its container images, from local files or from a release.

use std::path::{Path, PathBuf};

use anyhow::Context as _;
use hepto_k3s_settings::download_url::Release;
use hepto_k3s_settings::pins;
use hepto_k3s_settings::source::Archive;

use super::download::{self, Download, Downloader};
use super::interrupt::Interrupt;
use super::k3s_binary::{self, Binary};
use super::{Options, images};

/// The value of `--k3s` that selects the pinned release.
const DOWNLOAD: &str = "download";

/// The files that every node needs to run k3s.
#[derive(Debug)]
pub struct K3s {
    pub binary: Binary,
    /// The archives of k3s's own images. The simulated homes cannot reach a registry, so no pod
    /// runs without them.
    pub images: Vec<PathBuf>,
}

/// The files that are available, and what they can show.
#[derive(Debug)]
pub struct Obtained {
    pub k3s: Option<K3s>,
    pub scope: Scope,
}

/// What the demo shows. A reduced scope has its cause.
#[derive(Debug)]
pub enum Scope {
    /// Kubernetes, with pods.
    Pods,
    /// Kubernetes without images.
    NoPods(String),
    MeshOnly(String),
}

impl Scope {
    /// Returns what the demo lacks, the cause and the fix.
    pub fn notice(&self) -> Option<String> {
        let (limit, cause) = match self {
            Scope::Pods => return None,
            Scope::NoPods(cause) => ("no pods, and --break runs no application", cause),
            Scope::MeshOnly(cause) => ("mesh only, without Kubernetes", cause),
        };
        Some(format!(
            "{limit}: {cause}\n  \
             To run pods, supply a k3s and the image archive of its release: --k3s PATH --images ARCHIVE\n  \
             (`make demo` takes options in DEMO_ARGS). With Internet access, --auto downloads both."
        ))
    }
}

/// Validates the files that `options` names, and downloads the missing ones into `directory` or
/// the cache. Images are downloaded only for `--auto` and `--break`, and only a release has any.
pub fn obtain(
    options: &Options,
    directory: &Path,
    interrupt: &Interrupt,
) -> anyhow::Result<Obtained> {
    let mesh_only = |cause| Obtained {
        k3s: None,
        scope: Scope::MeshOnly(cause),
    };
    if !options.wants_k3s() {
        return Ok(mesh_only("no k3s was requested".to_owned()));
    }
    let mirror = download::mirror_url(options.mirror.as_deref())?;
    let images = options.images.as_deref().map(images::find).transpose()?;
    let mut images = images.unwrap_or_default();
    let needs_images = images.is_empty() && (options.auto || options.simulate_outage);
    let fetch = |version, is_optional| {
        let release = Release {
            version,
            pin: None,
            mirror: mirror.to_owned(),
            ca_file: None,
        };
        let downloader = Downloader {
            directory,
            cache: options.cache.as_deref(),
            is_optional,
            interrupt,
        };
        downloader.fetch(release, needs_images.then_some(Archive::Release))
    };

    let local = options.k3s.as_deref();
    let Some(path) = local.filter(|path| *path != Path::new(DOWNLOAD)) else {
        let version = pins::get("K3S").parse().context("invalid versions.env")?;
        return match fetch(version, options.k3s.is_none())? {
            Download::Complete(acquired) => {
                images.extend(acquired.images.map(|images| images.path));
                let binary = k3s_binary::find(&acquired.path)?;
                Ok(with_scope(binary, images, None))
            }
            Download::Unavailable(error) => Ok(mesh_only(format!(
                "k3s cannot be downloaded: {}",
                error.message()
            ))),
        };
    };
    let binary = k3s_binary::find(path)?;
    let mut cause = None;
    if needs_images && !binary.is_stand_in {
        let release = binary.release.clone();
        match release
            .map(|version| fetch(version, options.auto))
            .transpose()?
        {
            Some(Download::Complete(acquired)) => {
                images.extend(acquired.images.map(|images| images.path));
            }
            Some(Download::Unavailable(error)) => {
                let message = error.message();
                cause = Some(format!("k3s's images cannot be downloaded: {message}"));
            }
            None => {
                cause = Some("this k3s is not a release, so it has no images to download".into());
            }
        }
    }
    Ok(with_scope(binary, images, cause))
}

/// `cause` says why `images` is empty, although they were wanted.
fn with_scope(binary: Binary, images: Vec<PathBuf>, cause: Option<String>) -> Obtained {
    let scope = if binary.is_stand_in {
        let path = binary.path.display();
        Scope::MeshOnly(format!("{path} is the tests' stand-in for k3s"))
    } else if images.is_empty() {
        Scope::NoPods(cause.unwrap_or_else(|| "no images were requested".to_owned()))
    } else {
        Scope::Pods
    };
    Obtained {
        k3s: Some(K3s { binary, images }),
        scope,
    }
}

impl K3s {
    /// Returns what the progress messages call it.
    pub fn name(&self) -> &'static str {
        if self.binary.is_stand_in {
            "the stand-in"
        } else {
            "k3s"
        }
    }

    /// Renders a node's `[k3s]` table without its header, and the tables that its pods need. It
    /// can name only the first archive.
    pub fn settings(&self, is_master: bool) -> String {
        let mut text = format!("binary = {:?}\ndrain = \"5s\"\n", self.binary.path);
        if let Some(images) = self.images.first() {
            text += &format!("airgap_images = {images:?}\n");
            if is_master {
                // The first two are off by default. The third would only slow down the start.
                text += "args = [\"--disable=traefik,servicelb,metrics-server\"]\n";
            }
            text += "\n[backup]\nspace = \"1G\"\n";
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nodes_with_images_import_them_and_offer_backup_space() {
        let mut k3s = K3s {
            binary: Binary {
                path: "/k3s".into(),
                release: None,
                is_stand_in: false,
            },
            images: Vec::new(),
        };
        assert_eq!(k3s.settings(true), "binary = \"/k3s\"\ndrain = \"5s\"\n");
        k3s.images.push("/images.tar".into());
        let agent = k3s.settings(false);
        assert!(agent.contains("airgap_images = \"/images.tar\"\n"));
        assert!(agent.contains("[backup]"));
        // An agent's k3s exits with a server's flag.
        assert!(!agent.contains("--disable"));
        assert!(k3s.settings(true).contains("--disable"));
    }
}

//! The requests for images. `service/images.rs` serves them.

use std::collections::{BTreeMap, BTreeSet};

use hepto_rpc::Request;
use hepto_rpc::access::{self, Rule};
use hepto_volume::model::image::{Digest, Images, Resolved};
use serde::{Deserialize, Serialize};

/// From a master: looks names up in the node's containerd.
#[derive(Serialize, Deserialize)]
pub struct ResolveImages(pub Vec<String>);

/// The response to [`ResolveImages`].
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct Resolution {
    /// The name of the node's pause image.
    pub pause: Option<String>,
    /// Those that the node has, including that one.
    pub images: BTreeMap<String, Resolved>,
}

impl Request for ResolveImages {
    const RULE: Rule = access::IMAGE_RESOLVE;
    type Response = Resolution;
}

/// From a master: everything that the node keeps. The node stores it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeepImages {
    /// By namespace.
    pub applications: BTreeMap<String, ImageList>,
}

impl Request for KeepImages {
    const RULE: Rule = access::IMAGE_KEEP;
    type Response = ();
}

/// What one node keeps for one application.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ImageList {
    /// For the node's report.
    pub revision: u32,
    /// The application's images.
    pub images: Images,
    /// The node is a primary or the target of an operation, so all images get their tags.
    pub is_target: bool,
    /// Otherwise only these do, because the node has pods that run them.
    pub scheduled: BTreeSet<String>,
    /// The nodes that may have the images and may read them. Empty once no master sends the list.
    pub nodes: Vec<String>,
}

impl KeepImages {
    /// Replaces the lists. What a restored master does not know stays, and so does the last list
    /// of a former backup node, until the node no longer has backups of that application.
    pub fn replace(&mut self, mut new: KeepImages) {
        for (application, old) in std::mem::take(&mut self.applications) {
            let list = new.applications.entry(application).or_default();
            if list.images.is_empty() {
                list.images.clone_from(&old.images);
            }
            for (name, image) in &mut list.images {
                image.resolved = image
                    .resolved
                    .take()
                    .or_else(|| old.images.get(name)?.resolved.clone());
            }
        }
        new.applications.retain(|_, list| !list.images.is_empty());
        *self = new;
    }

    /// Returns whether `peer` is a node of an application that has this image.
    pub fn may_read(&self, peer: &str, digest: &Digest) -> bool {
        let lists = self
            .applications
            .values()
            .filter(|list| list.nodes.iter().any(|node| node == peer));
        let mut resolved = lists
            .flat_map(|list| list.images.values())
            .flat_map(|image| &image.resolved);
        resolved.any(|resolved| resolved.digest == *digest)
    }
}

/// From another node of the application. Data frames follow the response, and an empty one ends them.
#[derive(Serialize, Deserialize)]
pub struct ReadBlob {
    /// The image that the blob belongs to.
    pub image: Digest,
    /// The blob to read.
    pub blob: Digest,
    /// The bytes that the caller already has.
    pub offset: u64,
}

impl Request for ReadBlob {
    const RULE: Rule = access::IMAGE_READ;
    type Response = ();
}

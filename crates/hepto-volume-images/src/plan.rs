//! Decides what a node pins, tags, downloads and releases. It does no I/O.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use hepto_volume::model::image::{Digest, Unavailable, Usage};

use crate::blobs::architecture;
use crate::containerd::{Names, PIN_PREFIX, Target, pin_name};
use crate::requests::KeepImages;

const MAX_MARGIN_BYTES: u64 = 2 << 30;

/// The file system of the images, in bytes.
#[derive(Debug, Clone, Copy, Default)]
pub struct Space {
    /// Its capacity.
    pub size: u64,
    /// Until the kubelet evicts pods.
    pub available: u64,
}

impl Space {
    fn margin(self) -> u64 {
        (self.size / 20).min(MAX_MARGIN_BYTES)
    }

    /// Changes whenever the available space crosses a threshold. At 0, no spare image is kept.
    pub fn level(self) -> u64 {
        (self.available / (self.margin() / 2).max(1)).min(4)
    }
}

/// One image of one application.
pub struct Entry<'a> {
    /// The namespace.
    pub application: &'a String,
    /// The image's name in the pods.
    pub name: &'a String,
    /// Differs from the name if this node's k3s uses another pause image.
    pub tag: &'a String,
    /// What the application needs it for.
    pub usage: Usage,
    /// Of its index or manifest.
    pub digest: Digest,
    /// It was resolved on a node with another architecture.
    pub is_foreign: bool,
    /// Pods on this node may need it now.
    pub is_active: bool,
    /// The application's other nodes, which may have it.
    pub nodes: &'a [String],
}

impl Entry<'_> {
    /// Every application shares it, and any version will do.
    pub fn is_system(&self) -> bool {
        matches!(self.usage, Usage::Pause | Usage::Helper)
    }

    /// Returns the space that must remain available. A pinned image is released at half of it.
    pub fn reserve(&self, space: Space) -> u64 {
        match self.usage {
            Usage::Previous(_) => 2 * space.margin(),
            _ if self.is_active => space.margin() / 8,
            _ => space.margin(),
        }
    }
}

/// What an entry needs.
#[derive(Debug, PartialEq, Eq)]
pub enum Action {
    /// Give the image its private name.
    Pin,
    /// Give it its tag.
    Tag,
    /// Get it from another node or from its registry.
    Download,
    /// Report why the node does not keep it.
    Report(Unavailable),
}

/// The changes that bring containerd in line with the lists.
#[derive(Default)]
pub struct Plan<'a> {
    /// To remove before anything is tagged.
    pub stale_tags: Vec<String>,
    /// The private names that no entry needs.
    pub unused_pins: Vec<String>,
    /// The most urgent first.
    pub entries: Vec<(Entry<'a>, Vec<Action>)>,
}

impl Plan<'_> {
    /// Whether containerd already has everything, and nothing more.
    pub fn is_empty(&self) -> bool {
        self.stale_tags.is_empty()
            && self.unused_pins.is_empty()
            && self.entries.iter().all(|(_, actions)| actions.is_empty())
    }
}

/// Returns the images of all applications. `pause` is this node's pause image.
pub fn entries<'a>(lists: &'a KeepImages, pause: Option<&'a String>) -> Vec<Entry<'a>> {
    let mut entries = Vec::new();
    for (application, list) in &lists.applications {
        for (name, image) in &list.images {
            let is_pause = image.usage == Usage::Pause;
            entries.extend(image.resolved.iter().map(|resolved| Entry {
                application,
                name,
                tag: match pause {
                    Some(pause) if is_pause => pause,
                    _ => name,
                },
                usage: image.usage,
                digest: resolved.digest.clone(),
                is_foreign: resolved.architecture != architecture(),
                is_active: list.is_target
                    || list.scheduled.iter().any(|other| is_pause || other == name),
                nodes: &list.nodes,
            }));
        }
    }
    entries.sort_by_key(|entry| Reverse((entry.usage.is_required(), entry.is_active, entry.usage)));
    entries
}

/// `is_complete` returns whether containerd has all blobs of an image. `is_same` returns whether two
/// images are known to run the same files on this node.
pub fn plan<'a>(
    entries: Vec<Entry<'a>>,
    mut names: Names,
    space: Space,
    is_complete: &dyn Fn(&Entry) -> bool,
    is_same: &dyn Fn(&Digest, &Digest) -> bool,
) -> Plan<'a> {
    let mut plan = Plan::default();
    let mut pins = BTreeSet::new();
    let is_stale = |name: &String, target: &mut Target| {
        let needs =
            |entry: &Entry| entry.is_active && entry.tag == name && entry.digest == target.digest;
        target.is_temporary && !entries.iter().any(needs)
    };
    plan.stale_tags
        .extend(names.extract_if(.., is_stale).map(|(name, _)| name));
    for mut entry in entries {
        let local = names.get(entry.tag).map(|target| target.digest.clone());
        let mut actions = Vec::new();
        if (entry.is_system() || entry.is_foreign)
            && let Some(own) = local.clone()
        {
            entry.digest = own;
        }
        let pin = pin_name(&entry.digest);
        let is_tagged = local.as_ref() == Some(&entry.digest);
        let is_pinned = names.contains_key(&pin);
        let is_other = |own: &Digest| !is_tagged && !is_same(own, &entry.digest);
        let has_conflict = local.as_ref().is_some_and(is_other);
        let has_room = space.available >= entry.reserve(space) / if is_pinned { 2 } else { 1 };
        if has_conflict {
            actions.push(Action::Report(Unavailable::TagConflict));
        }
        if !has_room {
            if !is_tagged {
                actions.push(Action::Report(Unavailable::NoSpace));
            }
        } else if is_tagged || is_complete(&entry) {
            let is_new = pins.insert(pin);
            if is_new && !is_pinned {
                actions.push(Action::Pin);
            }
            if entry.is_active && local.is_none() {
                actions.push(Action::Tag);
                let digest = entry.digest.clone();
                let is_temporary = true;
                names.insert(
                    entry.tag.clone(),
                    Target {
                        digest,
                        is_temporary,
                    },
                );
            }
        } else if !entry.nodes.is_empty() {
            // Also beside another tag: only its index shows whether that is the same image.
            actions.push(Action::Download);
        }
        plan.entries.push((entry, actions));
    }
    plan.unused_pins.extend(
        names
            .into_keys()
            .filter(|name| name.starts_with(PIN_PREFIX) && !pins.contains(name)),
    );
    plan
}

//! Derives an application's list of images from its pods and workloads.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use hepto_base::Timestamp;
use hepto_volume::model::UNUSED_RETENTION;
use hepto_volume::model::image::{Image, Images, MAX_IMAGES, PullPolicy, Usage};
use serde::Deserialize;
use serde_json::Value;

/// Of each repository. Several attempts at an upgrade must not displace the version that worked.
const PREVIOUS_VERSIONS: usize = 3;
const MAX_NAME_BYTES: usize = 400;

/// What a namespace uses now.
#[derive(Debug, Default)]
pub struct Inventory {
    pub images: Images,
    pub containers: BTreeSet<Container>,
}

/// A container of a scheduled pod.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Container {
    pub node: String,
    pub image: String,
    /// Empty until it has started. It changes when a tag moves.
    pub image_id: String,
}

/// Returns a name without its tag and digest.
pub fn repository(name: &str) -> &str {
    let name = name.split('@').next().unwrap_or(name);
    let tagged = name.rsplit_once(':').filter(|(_, tag)| !tag.contains('/'));
    tagged.map_or(name, |(repository, _)| repository)
}

/// Returns the name under which containerd looks an image up (`ParseDockerRef`).
pub fn normalize(name: &str) -> Option<String> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"._-/:@[]".contains(&byte);
    if !(1..=MAX_NAME_BYTES).contains(&name.len())
        || !name.bytes().all(is_allowed)
        || name.starts_with('-')
    {
        return None;
    }
    let repository = repository(name);
    let (host, path) = match repository.split_once('/') {
        Some(("index.docker.io", path)) => ("docker.io", path),
        Some((host, path)) if host == "localhost" || host.contains(['.', ':']) => (host, path),
        _ => ("docker.io", repository),
    };
    let library = if host == "docker.io" && !path.contains('/') {
        "library/"
    } else {
        ""
    };
    let version = &name[name.find('@').unwrap_or(repository.len())..];
    let version = if version.is_empty() {
        ":latest"
    } else {
        version
    };
    Some(format!("{host}/{library}{path}{version}"))
}

fn items<'a>(object: &'a Value, keys: &'a [&str]) -> impl Iterator<Item = &'a Value> {
    keys.iter()
        .filter_map(|key| object[key].as_array())
        .flatten()
}

impl Inventory {
    /// Adds a pod, or a workload with a pod template.
    pub fn add(&mut self, object: &Value) {
        let templates = ["/spec/jobTemplate/spec/template", "/spec/template"];
        let pod = templates
            .iter()
            .find_map(|path| object.pointer(path))
            .unwrap_or(object);
        let spec = &pod["spec"];
        let status = &pod["status"];
        let has_finished = status["phase"] == "Succeeded" || status["phase"] == "Failed";
        let has_claim = items(spec, &["volumes"])
            .any(|volume| volume["persistentVolumeClaim"].is_object())
            || object["spec"]["volumeClaimTemplates"][0].is_object();
        for container in items(spec, &["initContainers", "containers"]) {
            let Some(name) = container["image"].as_str().and_then(normalize) else {
                continue;
            };
            let image = self
                .images
                .entry(name.clone())
                .or_insert(Image::new(Usage::Stateless));
            if !has_finished {
                let policy = PullPolicy::deserialize(&container["imagePullPolicy"]);
                image.policy = image.policy.max(policy.unwrap_or(image.policy));
                image.usage = if has_claim {
                    Usage::Stateful
                } else {
                    image.usage
                };
            }
            let mut statuses = items(status, &["initContainerStatuses", "containerStatuses"]);
            let status = statuses.find(|status| status["name"] == container["name"]);
            let image_id = status.and_then(|status| status["imageID"].as_str());
            self.containers
                .extend(spec["nodeName"].as_str().map(|node| Container {
                    node: node.into(),
                    image: name,
                    image_id: image_id.unwrap_or_default().into(),
                }));
        }
    }

    /// Returns the node that decides what a name means: one that runs it, a primary if possible.
    pub fn source<'a>(&'a self, name: &str, primaries: &[&'a str]) -> Option<&'a str> {
        let started = self
            .containers
            .iter()
            .filter(|container| container.image == name && !container.image_id.is_empty());
        let nodes = started.map(|container| container.node.as_str());
        nodes
            .min_by_key(|node| !primaries.contains(node))
            .or(primaries.first().copied())
    }
}

/// Returns the new list: the images in use, and the previous versions within their limits.
pub fn merge(old: &Images, mut current: Images, now: Timestamp) -> Images {
    for (name, image) in old.iter().filter(|(_, image)| image.resolved.is_some()) {
        let is_replaced = current.values().any(|other| other.usage == image.usage);
        let usage = match image.usage {
            _ if current.contains_key(name) => image.usage,
            Usage::Stateless | Usage::Stateful => Usage::Previous(now),
            Usage::Previous(since) if now.duration_since(since) > UNUSED_RETENTION => continue,
            Usage::Pause | Usage::Helper if is_replaced => continue,
            unchanged => unchanged,
        };
        let new = current.entry(name.clone()).or_insert(Image::new(usage));
        new.resolved = new.resolved.take().or(image.resolved.clone());
    }
    let mut ranked: Vec<_> = current.into_iter().collect();
    let mut kept = Images::new();
    ranked.sort_by_key(|(_, image)| Reverse(image.usage));
    for (name, image) in ranked {
        let previous = kept
            .iter()
            .filter(|(_, other)| matches!(other.usage, Usage::Previous(_)));
        let versions = previous
            .filter(|(other, _)| repository(other) == repository(&name))
            .count();
        if versions < PREVIOUS_VERSIONS && kept.len() < MAX_IMAGES {
            kept.insert(name, image);
        }
    }
    kept
}

//! Compares the resource requests of pods with what a node can allocate.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::AddAssign;

use k8s_openapi::api::core::v1::{Node, PodSpec, ResourceRequirements};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use serde::{Deserialize, Serialize};

/// Every pod takes one unit of this resource.
const PODS: &str = "pods";

type Quantities = BTreeMap<String, Quantity>;

/// An amount of memory and CPU.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Resources {
    /// In bytes.
    pub memory: u64,
    /// In millicores.
    pub cpu: u64,
}

impl Resources {
    pub(super) fn requested_by(pod: &PodSpec) -> Resources {
        Resources {
            memory: (request(pod, "memory") / 1000.0) as u64,
            cpu: request(pod, "cpu") as u64,
        }
    }

    pub(super) fn allocatable_on(node: &Node) -> Option<Resources> {
        let allocatable = node.status.as_ref()?.allocatable.as_ref();
        let memory = (amount(allocatable, "memory") / 1000.0) as u64;
        let cpu = amount(allocatable, "cpu") as u64;
        (memory > 0).then_some(Resources { memory, cpu })
    }

    /// Returns whether both amounts are zero.
    pub fn is_zero(&self) -> bool {
        *self == Resources::default()
    }

    /// Returns the larger amount of each resource.
    pub fn max(self, other: Resources) -> Resources {
        Resources {
            memory: self.memory.max(other.memory),
            cpu: self.cpu.max(other.cpu),
        }
    }

    /// Returns the larger of its two shares of `total`, in thousandths.
    pub fn permille_of(self, total: Resources) -> u64 {
        let share = |part: u64, total: u64| part.saturating_mul(1000).div_ceil(total.max(1));
        share(self.memory, total.memory).max(share(self.cpu, total.cpu))
    }
}

/// Saturates, because nodes and pods may state any amount.
impl AddAssign for Resources {
    fn add_assign(&mut self, other: Resources) {
        self.memory = self.memory.saturating_add(other.memory);
        self.cpu = self.cpu.saturating_add(other.cpu);
    }
}

/// Returns a resource of which the node has too little for `pod` beside its `neighbours`.
pub fn lacking<'a>(
    pod: &PodSpec,
    neighbours: impl Iterator<Item = &'a PodSpec> + Clone,
    node: &Node,
) -> Option<String> {
    let allocatable = node.status.as_ref()?.allocatable.as_ref()?;
    let containers = pod
        .containers
        .iter()
        .chain(pod.init_containers.iter().flatten());
    let requested = containers.filter_map(|container| requests(&container.resources));
    let names: BTreeSet<&String> = requested
        .chain([allocatable])
        .flat_map(Quantities::keys)
        .collect();
    let is_lacking = |name: &&String| {
        let own = request(pod, name);
        let used = neighbours.clone().map(|other| request(other, name));
        own > 0.0 && own + used.sum::<f64>() > amount(Some(allocatable), name)
    };
    names.into_iter().find(is_lacking).cloned()
}

/// Init containers run one at a time, beside the sidecars that precede them.
fn request(pod: &PodSpec, name: &str) -> f64 {
    if name == PODS {
        return 1000.0;
    }
    let of = |resources| amount(requests(resources), name);
    let mut sidecars = 0.0;
    let mut peak = of(&pod.resources);
    for container in pod.init_containers.iter().flatten() {
        peak = peak.max(sidecars + of(&container.resources));
        if container.restart_policy.as_deref() == Some("Always") {
            sidecars += of(&container.resources);
        }
    }
    let running: f64 = pod
        .containers
        .iter()
        .map(|container| of(&container.resources))
        .sum();
    peak.max(sidecars + running) + amount(pod.overhead.as_ref(), name)
}

fn requests(resources: &Option<ResourceRequirements>) -> Option<&Quantities> {
    resources.as_ref()?.requests.as_ref()
}

/// Returns whole thousandths, so that sums are exact.
fn amount(resources: Option<&Quantities>, name: &str) -> f64 {
    let value = resources.and_then(|resources| parse(&resources.get(name)?.0));
    (value.unwrap_or(0.0) * 1000.0).round()
}

fn parse(quantity: &str) -> Option<f64> {
    let number = quantity.trim_end_matches(char::is_alphabetic);
    let power = |prefix: &str| Some("KMGTPE".find(&prefix.to_uppercase())? as i32 + 1);
    let factor = match &quantity[number.len()..] {
        "" => 1.0,
        "m" => 1e-3,
        suffix => match suffix.strip_suffix('i') {
            Some(prefix) => 1024_f64.powi(power(prefix)?),
            None => 1000_f64.powi(power(suffix)?),
        },
    };
    Some(number.parse::<f64>().ok()? * factor)
}

#[cfg(test)]
mod tests {
    use super::parse;

    #[test]
    fn quantities_have_their_kubernetes_values() {
        let parsed = ["2", "250m", "3k", "1M", "1.5Ki", "1Gi", "12e3"].map(parse);
        assert_eq!(
            parsed,
            [2.0, 0.25, 3e3, 1e6, 1536.0, 1_073_741_824.0, 12e3].map(Some)
        );
    }
}

//! The cluster IPs and node ports of Services. Each comes back unless another Service has it. No I/O.

use std::collections::BTreeMap;

use hepto_volume::object::{Object, items_mut};
use serde_json::{Value, json};

use crate::explicit;

const IP_FIELDS: [&str; 2] = ["clusterIP", "clusterIPs"];

/// The cluster IPs of a namespace's Services, by name.
pub type ClusterIps = BTreeMap<String, Vec<String>>;

/// Returns none for a headless Service, and for other kinds.
pub fn cluster_ips(object: &Value) -> Vec<String> {
    if object.built_in_kind() != "Service" {
        return Vec::new();
    }
    let mut addresses = vec![object.text("/spec/clusterIP")];
    addresses.extend(
        object
            .items("/spec/clusterIPs")
            .iter()
            .filter_map(Value::as_str),
    );
    addresses.retain(|address| !matches!(*address, "" | "None"));
    addresses.dedup();
    addresses.into_iter().map(str::to_owned).collect()
}

fn node_ports(service: &Value) -> Vec<String> {
    let ports = service
        .items("/spec/ports")
        .iter()
        .map(|port| &port["nodePort"]);
    let ports = ports.chain([&service["spec"]["healthCheckNodePort"]]);
    ports
        .filter(|port| port.is_u64())
        .map(Value::to_string)
        .collect()
}

/// A Service of an export.
pub struct SavedService<'a> {
    object: &'a Value,
    /// Empty if it is headless, or the export does not have them.
    cluster_ips: Vec<String>,
    /// A person has chosen its cluster IP.
    is_static: bool,
}

impl<'a> SavedService<'a> {
    /// Returns `None` for another kind.
    pub fn of(object: &'a Value, saved: &ClusterIps) -> Option<SavedService<'a>> {
        if object.built_in_kind() != "Service" {
            return None;
        }
        let has_ip =
            object["spec"]["clusterIP"] != "None" && object["spec"]["type"] != "ExternalName";
        let cluster_ips = match saved.get(object.name()) {
            Some(addresses) => addresses.clone(),
            None if has_ip => cluster_ips(&explicit::last_applied(object)),
            None => Vec::new(),
        };
        Some(SavedService {
            object,
            cluster_ips,
            is_static: has_ip && explicit::has_spec_field(object, "clusterIP"),
        })
    }

    /// Returns whether the existing Service has to be replaced to get its address back.
    pub fn has_other_ip(&self, current: &Value) -> bool {
        let address = current.text("/spec/clusterIP");
        let is_required = self.is_static || address == "None";
        is_required
            && self
                .cluster_ips
                .first()
                .is_some_and(|saved| saved != address)
    }

    /// Returns the Service with those of its addresses and ports that are available.
    pub fn desired(&self, current: Option<&Value>, allocations: &Allocations) -> Value {
        let is_free = |value: &String| allocations.other_user(value, self.object).is_none();
        let mut service = self.object.clone();
        if let Some(first) = self.cluster_ips.first()
            && current.is_none_or(|current| self.is_static || self.has_other_ip(current))
            && self.cluster_ips.iter().all(is_free)
        {
            service["spec"]["clusterIP"] = json!(first);
            service["spec"]["clusterIPs"] = json!(self.cluster_ips);
        }
        if !is_free(&service["spec"]["healthCheckNodePort"].to_string()) {
            service.remove("/spec", &["healthCheckNodePort"]);
        }
        for port in items_mut(&mut service, "/spec/ports") {
            if !is_free(&port["nodePort"].to_string()) {
                port.remove("", &["nodePort"]);
            }
        }
        service
    }

    /// Describes what `restored` lacks. An allocated node port counts too: a router may forward to it.
    pub fn losses(&self, restored: &Value, allocations: &Allocations) -> Vec<String> {
        let describe = |field: &str, value: &str| match allocations.other_user(value, self.object) {
            Some(user) => format!("{field} {value} is in use by the Service {user}"),
            None => format!("{field} {value} is not available"),
        };
        let mut losses = Vec::new();
        if self.is_static && self.cluster_ips.is_empty() {
            losses.push("its clusterIP is not in this backup".into());
        }
        for address in &self.cluster_ips {
            if self.is_static && !cluster_ips(restored).contains(address) {
                losses.push(describe("clusterIP", address));
            }
        }
        for port in node_ports(self.object) {
            if !node_ports(restored).contains(&port) {
                losses.push(describe("nodePort", &port));
            }
        }
        losses
    }
}

/// For each cluster IP and node port in use, its Service as `NAMESPACE/NAME`.
#[derive(Default)]
pub struct Allocations(BTreeMap<String, String>);

fn qualified_name(service: &Value) -> String {
    format!("{}/{}", service.text("/metadata/namespace"), service.name())
}

impl Allocations {
    pub fn add(&mut self, service: &Value) {
        for value in cluster_ips(service).into_iter().chain(node_ports(service)) {
            self.0.insert(value, qualified_name(service));
        }
    }

    pub fn release(&mut self, service: &Value) {
        let name = qualified_name(service);
        self.0.retain(|_, user| *user != name);
    }

    fn other_user(&self, value: &str, service: &Value) -> Option<&String> {
        self.0
            .get(value)
            .filter(|user| **user != qualified_name(service))
    }
}

/// Removes the addresses or ports that the API server's error names, such as one outside the present
/// range. Returns whether that has changed the Service.
pub fn remove_rejected(service: &mut Value, error: &str) -> bool {
    let original = service.clone();
    if error.contains("spec.clusterIP") && !cluster_ips(service).is_empty() {
        service.remove("/spec", &IP_FIELDS);
    }
    if error.contains("HealthCheck NodePort") {
        service.remove("/spec", &["healthCheckNodePort"]);
    }
    for (index, port) in items_mut(service, "/spec/ports").iter_mut().enumerate() {
        if error.contains(&format!("spec.ports[{index}].nodePort")) {
            port.remove("", &["nodePort"]);
        }
    }
    *service != original
}

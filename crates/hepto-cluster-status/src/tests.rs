//! Tests through the public interface.

mod cluster;
mod gitops;
mod grouping;
mod operators;
mod pod_start;
mod privileges;
mod released;
mod scan;
mod site_checks;
mod status;
mod store;
mod workloads;

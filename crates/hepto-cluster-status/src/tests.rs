//! Tests through the public interface.

mod cluster;
mod gitops;
mod grouping;
mod operators;
mod privileges;
mod released;
mod scan;
mod status;
mod store;
mod workloads;

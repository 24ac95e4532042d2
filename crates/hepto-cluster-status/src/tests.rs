//! Tests through the public interface.

mod released;
mod scan;
mod status;
mod store;

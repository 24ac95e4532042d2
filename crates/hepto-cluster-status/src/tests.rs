//! Tests through the public interface.

mod scan;
mod status;
mod store;

//! What several parts of hepto-node share and none of them owns. It knows nothing of nodes, clusters or k3s, and imports no
//! other crate of ours.

pub mod atomic_file;
pub mod host_name;
pub mod mountinfo;
pub mod process;
mod spelling;

pub use spelling::nearest;

//! Integration tests of the sandbox: real namespaces, mounts and cgroups, with a shell in place of
//! k3s.
//!
//! Each test runs in its own mount, network and PID namespaces, with a tmpfs on each directory that
//! it writes to, so everything disappears afterwards, even on failure. Cgroups are the exception:
//! they carry a prefix and are removed, and a leaked one fails the test. The tests fail without
//! root.

mod adoption;
mod disk;
mod exec;
mod host;
mod isolation;
mod limits;
mod mount_table;
mod portability;
mod shutdown;
mod volumes;

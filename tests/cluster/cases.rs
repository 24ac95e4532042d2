//! The test functions, by topic. Each gives a title and a timeout to the checks of another module.

mod applications;
mod backups;
mod control_plane;
mod nodes;
mod websites;

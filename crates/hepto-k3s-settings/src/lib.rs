//! The settings of k3s, as a config describes them.

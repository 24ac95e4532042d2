//! Websites with HTTPS on a hepto cluster.

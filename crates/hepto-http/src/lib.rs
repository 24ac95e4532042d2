//! The HTTP client configuration and the HTTP server of hepto-node.

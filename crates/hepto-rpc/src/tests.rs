//! Services on loopback addresses.

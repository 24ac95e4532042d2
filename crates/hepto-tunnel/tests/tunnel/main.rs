//! End-to-end tests of tunnels in network namespaces, with real packets. They need root, iproute2,
//! wireguard-go and wireguard-tools.

#![allow(unsafe_code)] // Raw sockets, and socket options that have no safe wrapper.

mod burst_loss;
mod flood;
mod home;
mod interop;
mod lifecycle;
mod liveness;
mod offload;
mod path_mtu;
mod relay;
mod session;
mod traffic;
mod unusual_packets;
mod wire;

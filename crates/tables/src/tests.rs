//! Real nodes on a simulated network, with simulated disks, clocks and consensus.

mod api;
mod counterexamples;
mod histories;
mod host;
mod http;
mod laws;
mod shapes;
mod stores;
mod world;

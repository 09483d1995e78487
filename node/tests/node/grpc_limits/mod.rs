//! How the gRPC API handles bad requests. Each gets a specific error that names the remedy, and
//! bytes that are not requests leave the node running.

mod appends;
mod cluster;
mod garbage;
mod groups;
mod keys;
mod many_nodes;
mod reads;
mod topics;

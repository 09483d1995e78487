//! The Kafka protocol, and its interoperation with gRPC clients of the same node.

mod access;
mod admin;
mod consumer_protocol;
mod expected_versions;
mod follower_fetch;
mod groups;
mod limits;
mod listeners;
mod partitions;
mod produce_fetch;
mod protocol;
mod reads;
mod tools;
mod transactions;
mod validation;

//! Integration tests of the replicated state machines, in one binary so that they link once.

#![allow(clippy::unwrap_used, reason = "a test stops at the first surprise")]

mod balancer;
mod classic_groups;
mod formats;
mod golden;
mod group_assignment;
mod group_members;
mod group_model;
mod membership_model;
mod metadata_levels;
mod metadata_model;
mod more_partitions;
mod partition_model;
mod placement_is_even;
mod rebalance_model;
mod transactions;

//! Rounds, restores and collections against a store, without a cluster.

//! This crate has no code. Its manifest selects features for the workspaces of the peers.

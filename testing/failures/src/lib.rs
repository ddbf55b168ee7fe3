//! What the runners of scenarios share: the cluster with its daemons, and the cutting of tapes.

pub mod cluster;
pub mod tapes;

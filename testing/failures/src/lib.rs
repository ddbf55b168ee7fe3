//! What the runners of scenarios share: the cluster with its daemons, and the cutting of tapes. The tests of the recorded
//! tapes use the scenarios and the grader.

pub mod client_log;
pub mod cluster;
pub mod grade;
pub mod late_daemons;
mod node_agents;
pub mod scenario;
pub mod tapes;
pub mod trial;

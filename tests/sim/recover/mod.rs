//! The real procedures of the crate [`recovery`] on the simulated cluster.
//!
//! A *command* is one run of a procedure, as a user starts it. It is a future that is polled
//! between the events of the cluster. While faults last, its requests are lost or arrive after it
//! has given up, answers are lost, servers crash just after a request, and the command itself is
//! killed. The simulated user then does what the manual says.
//!
//! Not simulated: gRPC, and the thin services that pass these requests to a store's functions.
//!
//! # Files
//! - `lost_schedulers`, `lost_majority`: the two losses, the user's steps, and what must hold after
//!   each command
//! - `commands`: runs and kills commands, over the network of `crate::console`

mod commands;
mod lost_majority;
mod lost_schedulers;

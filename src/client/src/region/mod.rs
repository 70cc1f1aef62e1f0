//! Carries requests to the leaders of their regions, for raw keys and transactions alike.
//!
//! [`call`] repeats a request to one region until it has an outcome. [`fan_out`] splits a request
//! by region, and makes a call for each part. [`scan`] reads a range page by page.

mod call;
pub(crate) mod fan_out;
mod look_up;
pub(crate) mod scan;
mod silence;

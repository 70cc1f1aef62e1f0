//! What every request passes before its route, from the outside in: [`used_address`],
//! [`forwarded_port`], [`access`], [`caller_view`] and [`forward`].

pub(super) mod access;
pub(super) mod caller_view;
pub(super) mod forward;
pub(super) mod forwarded_port;
pub(super) mod used_address;

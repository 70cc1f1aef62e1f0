//! What stores and schedulers share to serve `/metrics`.
//!
//! There is no registry: each part of a process owns its [`counters!`] and [`Histogram`]s, and the
//! handler of `/metrics` writes them into an [`Exposition`]. The name, kind and help text of a
//! metric stand together, where it is declared or computed.
//!
//! Tests: in the modules; with Prometheus in `tests/monitoring`.

mod exposition;
mod histogram;
pub mod process;

use std::sync::atomic::{AtomicU64, Ordering};

pub use exposition::{CONTENT_TYPE, Exposition, Metric};
pub use histogram::{Distribution, Histogram};

/// A number that only grows, and that any thread may increase.
#[derive(Debug, Default)]
pub struct Counter(AtomicU64);

impl Counter {
    #[inline]
    pub fn increment(&self) {
        self.add(1);
    }

    #[inline]
    pub fn add(&self, count: u64) {
        self.0.fetch_add(count, Ordering::Relaxed);
    }

    #[inline]
    pub fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// Declares a struct of [`Counter`]s, and its method `list`. The name of a field is the name of its
/// metric, and its documentation comment is the help text. The block `unlisted` has other fields.
#[macro_export]
macro_rules! counters {
    (
        $(#[$attribute:meta])*
        $vis:vis struct $struct:ident { $($(#[doc = $help:literal])+ $name:ident,)* }
        $(unlisted { $($unlisted:tt)* })?
    ) => {
        $(#[$attribute])*
        #[derive(Debug, Default)]
        $vis struct $struct {
            $($(#[doc = $help])+ $vis $name: $crate::Counter,)*
            $($($unlisted)*)?
        }

        impl $struct {
            /// Reads the counters one after the other, so they may be slightly inconsistent.
            $vis fn list(&self) -> Vec<$crate::Metric> {
                vec![$($crate::Metric::counter(
                    stringify!($name),
                    concat!($($help),+).trim_start(),
                    self.$name.get(),
                ),)*]
            }
        }
    };
}

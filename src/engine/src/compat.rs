//! Earlier names of public functions, so that programs that use them still compile. Nothing in this
//! workspace uses them.

use crate::mem::MemEngine;

#[doc(hidden)]
impl MemEngine {
    #[deprecated = "use `clone_durable`"]
    pub fn fork(&self) -> Self {
        self.clone_durable()
    }
}

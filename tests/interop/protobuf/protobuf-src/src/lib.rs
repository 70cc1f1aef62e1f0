//! The one function that `protobuf-build` calls: the path of a `protoc`, here one that comes
//! compiled.

use std::path::PathBuf;

/// The path of `protoc`.
///
/// # Panics
/// On a platform for which there is no compiled one.
#[must_use]
pub fn protoc() -> PathBuf {
    protoc_bin_vendored::protoc_bin_path().expect("a compiled protoc for this platform")
}

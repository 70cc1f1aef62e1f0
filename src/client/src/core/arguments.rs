//! Checks keys and values against their limits, before anything is sent.

use proto::limits::{KEY_BYTES_MAX, VALUE_BYTES_MAX};

use crate::error::{Error, Result};

pub(crate) fn check_key(key: &[u8]) -> Result<()> {
    let reason = match key.len() {
        0 => "it must not be empty".to_owned(),
        bytes if bytes > KEY_BYTES_MAX => format!("{bytes} bytes, the limit is {KEY_BYTES_MAX}"),
        _ => return Ok(()),
    };
    Err(Error::InvalidArgument { field: "key", reason })
}

pub(crate) fn check_bound(key: &[u8]) -> Result<()> {
    match key.is_empty() {
        true => Ok(()),
        false => check_key(key),
    }
}

pub(crate) fn check_value(value: &[u8]) -> Result<()> {
    if value.len() <= VALUE_BYTES_MAX {
        return Ok(());
    }
    let reason = format!("{} bytes, the limit is {VALUE_BYTES_MAX}", value.len());
    Err(Error::InvalidArgument { field: "value", reason })
}

//! Decodes the base64 in the JSON of Consul and etcd.
//!
//! `consul kv export` has base64 in the field `value`, and `etcdctl get -w json` also in `key`.
//! Other tools write plain text beside the same further fields, so a record that looks like one of
//! these dumps is loaded only after `--base64` has said which it is.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use serde_json::{Map, Value};

use super::record::{Notes, excerpt};
use super::{Base64, Options, RecordError};

/// Whether an object has the revision of an etcd key, under either of its names in JSON.
pub(super) fn is_of_etcd(object: &Map<String, Value>) -> bool {
    object.contains_key("mod_revision") || object.contains_key("modRevision")
}

/// Stops at a record that may have base64, unless an option says whether it has.
pub(super) fn check(
    object: &Map<String, Value>,
    options: &Options,
    notes: &Notes,
) -> Result<(), RecordError> {
    let is_base64 = |name: &str| {
        object.get(name).and_then(Value::as_str).is_some_and(|text| STANDARD.decode(text).is_ok())
    };
    let reading = if options.base64.is_some() {
        return Ok(());
    } else if is_of_etcd(object) && is_base64("key") {
        "its key and value are base64, as etcdctl writes them (--base64 all --extra-fields drop)"
    } else if object.contains_key("flags") && !options.whole_records && is_base64("value") {
        "its value is base64, as Consul writes it (--base64 values --extra-fields drop)"
    } else {
        return Ok(());
    };
    Err(notes.two_readings("the record", reading, "it has plain text (--base64 off)"))
}

pub(super) fn decode_key(key: Bytes, options: &Options) -> Result<Bytes, String> {
    if options.base64 == Some(Base64::All) { decode(&key) } else { Ok(key) }
}

pub(super) fn decode_value(value: Bytes, options: &Options) -> Result<Bytes, String> {
    match options.base64 {
        Some(Base64::Values | Base64::All) => decode(&value),
        Some(Base64::Off) | None => Ok(value),
    }
}

fn decode(text: &[u8]) -> Result<Bytes, String> {
    let decoded = STANDARD.decode(text);
    decoded.map(Bytes::from).map_err(|error| format!("{} is not base64: {error}", excerpt(text)))
}

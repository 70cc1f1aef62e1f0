//! The input of `flotilla load`, in every format: reading ends, the result depends neither on the
//! size of reads nor on the encoding, and exported records are loaded unchanged.

use std::io::BufReader;

use input::records::json::insert_bytes;
use input::records::{InputFormat, Options, Record, RecordError, Records};
use input::text::decode;
use proto::escape::show;

use crate::random::Random;

/// The records up to the first error that cannot be skipped.
fn read(input: &[u8], format: InputFormat, read_bytes: usize) -> Vec<Result<Record, String>> {
    let reader = BufReader::with_capacity(read_bytes, decode(input));
    let mut results = Vec::new();
    let options = Options { format: Some(format), ..Options::default() };
    let records = match Records::open(reader, "-", options) {
        Ok(records) => records,
        Err(error) => return vec![Err(error.to_string())],
    };
    for result in records {
        let is_last = matches!(result, Err(RecordError::Io { .. }));
        results.push(result.map_err(|error| error.to_string()));
        assert!(results.len() <= input.len(), "more records than bytes");
        if is_last {
            break;
        }
    }
    results
}

/// The value of each whole record must be a JSON object.
fn check_whole_records(input: &[u8]) {
    let options = Options { whole_records: true, ..Options::default() };
    let results = Records::open(input, "-", options).into_iter().flatten();
    for record in results.map_while(Result::ok) {
        let parsed = serde_json::from_slice::<serde_json::Value>(&record.value);
        assert!(parsed.is_ok_and(|value| value.is_object()), "{record:?}");
    }
}

fn json(key: &[u8], value: &[u8]) -> String {
    let mut object = serde_json::Map::new();
    insert_bytes(&mut object, "key", key);
    insert_bytes(&mut object, "value", value);
    serde_json::Value::Object(object).to_string()
}

fn utf16(text: &str) -> Vec<u8> {
    [0xfeff].into_iter().chain(text.encode_utf16()).flat_map(u16::to_le_bytes).collect()
}

pub(super) fn check(input: &[u8]) -> bool {
    let (key, value) = input.split_at(input.len() / 2);
    let exported = read(json(key, value).as_bytes(), InputFormat::Jsonl, 64);
    assert!(matches!(&exported[..], [Ok(record)] if record.key == key && record.value == value));
    check_whole_records(input);
    let mut is_valid = false;
    for format in
        [InputFormat::Csv, InputFormat::Jsonl, InputFormat::Tsv, InputFormat::DebianStanzas]
    {
        let results = read(input, format, 4096);
        assert_eq!(read(input, format, 3), results);
        assert!(results.iter().flatten().is_sorted_by_key(|record| record.line));
        if results.iter().flatten().any(|record| record.check().is_ok()) {
            is_valid = true;
            if let Ok(text) = str::from_utf8(input) {
                let text = text.strip_prefix('\u{feff}').unwrap_or(text);
                assert_eq!(read(&utf16(text), format, 4096), results);
            }
        }
    }
    is_valid
}

pub(super) fn generate(random: &mut Random) -> Vec<u8> {
    let key = random.odd_bytes();
    let value = random.odd_bytes();
    let text = match random.below(6) {
        0 => json(&key, &value),
        1 => format!("[\n{0},\n{0}]", json(&key, &value)),
        2 => format!(r#"{{"key":"k","value":"","ttl_seconds":{}}}"#, random.odd_number()),
        3 => format!("{}\t{}", show(&key), show(&value)),
        4 => format!("key,value\n{},\"{}\"", show(&key), show(&value).replace('"', "\"\"")),
        _ => format!("Package: {}\nDescription: {}\n", show(&key), show(&value)),
    } + random.pick(&["\n", "\r\n", ""]);
    if random.one_in(8) { utf16(&text) } else { text.into_bytes() }
}

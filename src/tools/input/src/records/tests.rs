//! Tests of the input formats.

use bytes::Bytes;
use proto::escape;
use proto::limits::{KEY_BYTES_MAX, VALUE_BYTES_MAX};

use super::*;

type Pair = Result<(String, String), String>;

/// The records up to the first error that cannot be skipped, and the notes.
pub(super) fn read(path: &str, input: &[u8], options: Options) -> (Vec<Pair>, Vec<String>) {
    let text = |bytes: Bytes| String::from_utf8_lossy(&bytes).into_owned();
    let mut records = match Records::open(input, path, options) {
        Ok(records) => records,
        Err(error) => return (vec![Err(error.to_string())], Vec::new()),
    };
    let mut pairs = Vec::new();
    for record in &mut records {
        let is_last = matches!(record, Err(RecordError::Io { .. }));
        pairs.push(record.map(|r| (text(r.key), text(r.value))).map_err(|e| e.to_string()));
        if is_last {
            break;
        }
    }
    (pairs, records.take_notes())
}

fn records(format: InputFormat, input: &[u8]) -> Vec<Pair> {
    read("-", input, Options { format: Some(format), ..Options::default() }).0
}

/// Each text has the part at its position.
#[track_caller]
pub(super) fn assert_parts(texts: &[String], parts: &[&str]) {
    let has_all = texts.iter().zip(parts).all(|(text, part)| text.contains(part));
    assert!(texts.len() == parts.len() && has_all, "{texts:#?} do not have {parts:#?}");
}

pub(super) fn ok(key: &str, value: &str) -> Result<(String, String), String> {
    Ok((key.to_owned(), value.to_owned()))
}

pub(super) fn dropping() -> Options {
    Options { extra_fields: Some(ExtraFields::Drop), ..Options::default() }
}

fn bad(error: &str) -> Result<(String, String), String> {
    Err(error.to_owned())
}

#[test]
fn the_format_follows_the_extension_and_the_first_line() {
    let json = "\n{\"key\":\t\"a\"}\n";
    for (path, input, choice) in [
        ("a.tsv", "{\"key\":\t1}", "tsv, because of its name"),
        ("dir.json/A.TSV", "", "tsv, because of its name"),
        ("a.jsonl", "a\t1", "jsonl, because of its name"),
        ("a.json", "key,value", "jsonl, because of its name"),
        ("a.CSV", "{user}:1,x", "csv, because of its name"),
        ("a.csv", json, "jsonl, because of its first line"),
        ("a", json, "jsonl, the default"),
        ("-", "[\t{", "jsonl, the default"),
        ("-", "a,1\nkey,value\n", "jsonl, the default"),
        ("-", "\r\n\"Key\";\"Value\"\r\n", "csv, because of its first line"),
        ("a.txt", "{user}:1\tx\n", "tsv, because of its first line"),
    ] {
        let mut records = Records::open(input.as_bytes(), path, Options::default()).unwrap();
        assert!(records.format_choice().starts_with(choice), "{path} {input}");
        assert_eq!(records.take_notes().len(), usize::from(choice.contains("first line")));
    }
}

#[test]
fn an_invalid_first_line_does_not_change_the_format_of_json_lines() {
    for first in ["# dump\t2024", r#"// {"key":"z","value":"0"}"#] {
        let input = format!("{first}\n{}\n", r#"{"key":"a","value":"1"}"#);
        let (pairs, _) = read("-", input.as_bytes(), Options::default());
        assert_eq!(pairs[0], bad("line 1: expected value at column 1"), "{first}");
        assert_eq!(pairs[1..], [ok("a", "1")]);
    }
}

#[test]
fn inputs_without_lines_and_options_of_other_formats_are_refused() {
    let refusal =
        |input: &str, options| read("-", input.as_bytes(), options).0.remove(0).unwrap_err();
    for (input, cause) in [
        ("┌─────┐\n", "table"),
        ("PK\x03\x04\0", "workbook"),
        ("a\t1\0b\t2\0", "--null"),
        ("a\0\t\x001\0\n\0", "UTF-16"),
    ] {
        assert!(refusal(input, Options::default()).contains(cause), "{input}");
    }
    let header = Options { header: Some(true), ..Options::default() };
    assert_eq!(refusal("{}", header), "--header and --escapes need --format csv or tsv, not jsonl");
    let tsv =
        Options { format: Some(InputFormat::Tsv), delimiter: Some(b';'), ..Options::default() };
    assert!(refusal("a;1", tsv).contains("not tsv"));
}

#[test]
fn each_dropped_field_is_named_once() {
    let line = |more: &str| format!("{{\"key\":\"a\",\"value\":\"1\",{more}}}");
    let lines = ["\"ttl_seconds\":1", "\"ttl\":60", "\"ttl\":1,\"\\u001b\":0"].map(line);
    for input in [lines.join("\n"), format!("[{}]", lines.join(",\n"))] {
        let (pairs, notes) = read("-", input.as_bytes(), dropping());
        assert_eq!(pairs, vec![ok("a", "1"); 3]);
        assert_parts(&notes, &["line 2: dropped: field \"ttl\"", "line 3: dropped: field \" \""]);
    }
}

#[test]
fn blank_lines_separate_stanzas() {
    let input = "\n\nPackage: a\nVersion: 1\n\n\npackage:  b \nDescription: x\n .\n y\n";
    let expected =
        [ok("a", "Package: a\nVersion: 1\n"), ok("b", "package:  b \nDescription: x\n .\n y\n")];
    assert_eq!(records(InputFormat::DebianStanzas, input.as_bytes()), expected);
    let crlf = input.replace('\n', "\r\n");
    assert_eq!(records(InputFormat::DebianStanzas, crlf.as_bytes()), expected);
    assert_eq!(records(InputFormat::DebianStanzas, b"\n\n"), []);
}

#[test]
fn a_stanza_without_the_key_field_is_an_error() {
    let got =
        records(InputFormat::DebianStanzas, b"Package: a\n\nVersion: 2\nX: y\n\nPackage: c\n");
    let missing = bad("line 3: the stanza has no field 'package:'");
    assert_eq!(got, [ok("a", "Package: a\n"), missing, ok("c", "Package: c\n")]);
}

#[test]
fn a_stanza_that_is_too_large_is_skipped_as_a_whole() {
    let line = format!("X: {}\n", "x".repeat(VALUE_BYTES_MAX / 2));
    let input = format!("Package: a\n{line}{line}Package: b\n\nPackage: c\n");
    let got = records(InputFormat::DebianStanzas, input.as_bytes());
    let too_large = format!("line 1: the stanza is larger than {VALUE_BYTES_MAX} bytes");
    assert_eq!(got, [bad(&too_large), ok("c", "Package: c\n")]);
}

#[test]
fn json_lines_contain_text_or_base64() {
    let input =
        b"{\"key\":\"a\",\"value\":\"1\"}\r\n \r\n{\"key_b64\":\"AA==\",\"value\":\"\"}\n{\"key\":1}\n[]\n";
    let got = records(InputFormat::Jsonl, input);
    assert_eq!(got[..2], [ok("a", "1"), ok("\0", "")]);
    assert!(got[2].as_ref().is_err_and(|error| error.starts_with("line 4:")));
    assert_eq!(got[3..], [bad("line 5: not a JSON object")]);
    let pretty = records(InputFormat::Jsonl, b"{\n\"key\":\"a\",\"value\":\"1\"}\n");
    assert!(pretty[0].as_ref().is_err_and(|error| error.contains("jq -c")), "{pretty:?}");
}

#[test]
fn a_json_array_is_a_list_of_records() {
    let input = b"\n[{\"key\":\"a\",\"value\":\"],\"},\n 7,\n\n {\n\"key\":\"b\",\n\"value\":\"\"},\n]\r\n\n";
    let expected = [ok("a", "],"), bad("line 3: not a JSON object"), ok("b", "")];
    assert_eq!(records(InputFormat::Jsonl, input), expected);
    assert_eq!(records(InputFormat::Jsonl, b"[]"), []);
    let cut_off = records(InputFormat::Jsonl, b"[{\"key\":\"a\",\"value\":\"\"},\n{\"key\"");
    assert_eq!(cut_off, [ok("a", ""), bad("line 2: the input ends within the JSON array")]);
    let mut more = Records::open(&b"[]\n{}"[..], "-", Options::default()).unwrap();
    assert!(matches!(more.next(), Some(Err(RecordError::Io { line: 2, .. }))));
}

#[test]
fn tsv_is_the_plain_output_format() {
    let got = records(InputFormat::Tsv, b"a\\t\tx\\ny\nno tab\nb\tlast");
    assert_eq!(got[0], ok("a\t", "x\ny"));
    assert_eq!(got[1], bad("line 2: missing TAB between key and value"));
    assert_eq!(got[2], ok("b", "last"));
}

#[test]
fn line_ends_and_blank_rows_are_no_part_of_values() {
    let expected = [ok("a", "1"), ok("b", "2\r"), ok("c", "x\ty"), ok(" ", " ")];
    for input in [
        "a\t1\nb\t2\\r\nc\tx\ty\n \t \n",
        "a\t1\r\nb\t2\\r\r\nc\tx\ty\r\n \t \r\n",
        "a\t1\r\n\r\nb\t2\\r\n  \nc\tx\ty\r\n\t\t\r\n \t \r",
    ] {
        let options = Options {
            format: Some(InputFormat::Tsv),
            escapes: Some(Escapes::On),
            extra_fields: Some(ExtraFields::Join),
            ..Options::default()
        };
        assert_eq!(read("a.tsv", input.as_bytes(), options).0, expected, "{input:?}");
    }
    let old_mac = records(InputFormat::Tsv, b"a\t1\rb\t2\r");
    assert_eq!(old_mac, [bad("line 1: the lines end in a carriage return: end them in a newline")]);
}

/// Both outputs that `load` reads escape a carriage return, so that none is taken for a line end.
#[test]
fn every_value_survives_a_round_trip() {
    for value in ["\r", "a\r\n", "\u{feff}", " ", "\\r"] {
        let mut object = serde_json::Map::new();
        json::insert_bytes(&mut object, "key", b"k");
        json::insert_bytes(&mut object, "value", value.as_bytes());
        let json = format!("{}\n", serde_json::Value::Object(object));
        assert_eq!(records(InputFormat::Jsonl, json.as_bytes()), [ok("k", value)]);
        let tsv = format!("k\t{}\n", escape::show(value.as_bytes()));
        assert_eq!(records(InputFormat::Tsv, tsv.as_bytes()), [ok("k", value)]);
    }
}

#[test]
fn keys_and_values_beyond_the_limits_are_bad_records() {
    let check = |key: usize, value: usize| {
        let key = vec![b'k'; key].into();
        let value = vec![b'v'; value].into();
        let record = Record { line: 7, key, value, ttl_seconds: 0 };
        record.check().map_err(|error| error.to_string())
    };
    assert_eq!(check(1, 0), Ok(()));
    assert_eq!(check(KEY_BYTES_MAX, VALUE_BYTES_MAX), Ok(()));
    assert_eq!(check(0, 1), Err("line 7: the key is empty".to_owned()));
    assert!(check(KEY_BYTES_MAX + 1, 1).is_err_and(|error| error.contains("8193 bytes")));
    assert!(check(1, VALUE_BYTES_MAX + 1).is_err_and(|error| error.contains("the value")));
}

#[test]
fn the_largest_value_may_consist_of_escapes() {
    let line = format!(r#"{{"key":"k","value":"{}"}}"#, r"\u0000".repeat(VALUE_BYTES_MAX));
    assert!(
        records(InputFormat::Jsonl, line.as_bytes()) == [ok("k", &"\0".repeat(VALUE_BYTES_MAX))]
    );
}

#[test]
fn the_rest_of_an_array_is_never_skipped_as_one_record() {
    let input = br#"[{"key":"a"","value":"1"},{"key":"b","value":"2"}]"#;
    let first = Records::open(&input[..], "-", Options::default()).unwrap().next();
    assert!(matches!(first, Some(Err(RecordError::Io { line: 1, .. }))));
}

#[test]
fn joined_files_may_each_have_a_byte_order_mark() {
    let input = format!("a\t1\n\u{feff}b\t2\n{}\t3\n", escape::show("\u{feff}c".as_bytes()));
    let expected = [ok("a", "1"), ok("b", "2"), ok("\u{feff}c", "3")];
    assert_eq!(records(InputFormat::Tsv, input.as_bytes()), expected);
}

fn by_id(whole_records: bool) -> Options {
    Options { key_field: Some("id".to_owned()), whole_records, ..Options::default() }
}

#[test]
fn a_whole_row_is_an_object_with_all_its_cells_as_strings() {
    let object = r#"{"zip":"007","id":"u1","note":"a \"b\"\nc\\","4":"x"}"#;
    let table = "zip,id,note,,\n007,u1,\"a \"\"b\"\"\nc\\\",x,\n,u2\n";
    for (path, delimiter) in [("a.csv", ","), ("a.tsv", "\t"), ("-", ";"), ("-", "\t")] {
        let options = Options { quotes: Some(Quotes::On), ..by_id(true) };
        let (pairs, _) = read(path, table.replace(',', delimiter).as_bytes(), options);
        assert_eq!(pairs, [ok("u1", object), ok("u2", r#"{"zip":"","id":"u2"}"#)], "{path}");
    }
    let (pairs, _) = read("a.csv", b"id,a,a\n1,2,3\n", by_id(true));
    assert_eq!(pairs, [bad("line 1: two columns are named \"a\"")]);
}

#[test]
fn json_in_keys_and_values_is_kept_as_it_is_written() {
    let nested = r#"{"z": 1.50, "id": ["},"]}"#;
    let number = "123456789012345678901234567890";
    let object = format!(r#"{{"value" : {nested}, "id":{number} }}"#);
    for input in [format!("{object}\r\n"), format!("[\n {object}\n]")] {
        assert_eq!(read("-", input.as_bytes(), by_id(true)), (vec![ok(number, &object)], vec![]));
        assert_eq!(read("-", input.as_bytes(), by_id(false)), (vec![ok(number, nested)], vec![]));
    }
    let (pairs, _) = read("-", br#"{"key":"a"}"#, by_id(true));
    assert_eq!(pairs, [bad("line 1: missing field \"id\"")]);
}

#[test]
fn the_key_field_takes_effect_in_every_format_or_says_that_it_has_none() {
    for (input, key, notes) in [
        ("city\tid\nOslo\tu1\n", "u1", &[][..]),
        ("a1\tOslo\n", "a1", &["has no effect", "read as tsv"]),
        (r#"{"id":"u1","key":"a","value":"Oslo"}"#, "u1", &["dropped: field \"key\""]),
        (r#"{"key":"a","value":"Oslo"}"#, "a", &["no field \"id\""]),
    ] {
        let options = Options { extra_fields: Some(ExtraFields::Drop), ..by_id(false) };
        let (pairs, found_notes) = read("-", input.as_bytes(), options);
        assert_eq!(pairs, [ok(key, "Oslo")], "{input}");
        assert_parts(&found_notes, notes);
    }
}

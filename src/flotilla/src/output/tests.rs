//! Tests of the output formats.

use input::records::json::json_bytes;

use super::*;

fn output(format: OutputFormat) -> Output {
    Output { format, is_chosen: true, header: true, separator: b'\n', buffer: None }
}

fn print(format: OutputFormat, columns: Columns, pairs: &[(&[u8], &[u8])]) -> Vec<u8> {
    let mut out = Vec::new();
    let mut printer = output(format).pairs_to(columns, &mut out);
    for (key, value) in pairs {
        printer.push(key, value).unwrap();
    }
    assert_eq!(printer.finish().unwrap(), pairs.len() as u64);
    out
}

fn text(format: OutputFormat, columns: Columns, pairs: &[(&[u8], &[u8])]) -> String {
    String::from_utf8(print(format, columns, pairs)).unwrap()
}

const TWO: &[(&[u8], &[u8])] = &[(b"a", b"1\t2"), (b"\xff", b"say \"x\", y")];

#[test]
fn plain_is_one_escaped_record_per_line() {
    assert_eq!(text(OutputFormat::Plain, Columns::Pair, TWO), "a\t1\\t2\n\\xff\tsay \"x\", y\n");
    assert_eq!(text(OutputFormat::Plain, Columns::Key, TWO), "a\n\\xff\n");
    assert_eq!(text(OutputFormat::Plain, Columns::Value, &TWO[..1]), "1\\t2\n");
}

#[test]
fn raw_is_the_bytes() {
    assert_eq!(print(OutputFormat::Raw, Columns::Value, &[(b"k", b"\x00\xff")]), b"\x00\xff");
    assert_eq!(print(OutputFormat::Raw, Columns::Pair, TWO), b"a\t1\t2\n\xff\tsay \"x\", y\n");
}

#[test]
fn json_is_one_document_with_base64_for_bytes() {
    let list: Value = serde_json::from_str(&text(OutputFormat::Json, Columns::Pair, TWO)).unwrap();
    assert_eq!(list[0], serde_json::json!({"key": "a", "value": "1\t2"}));
    assert_eq!(list[1]["key_b64"], "/w==");
    assert_eq!(text(OutputFormat::Json, Columns::Pair, &[]), "[]\n");
    let one: Value =
        serde_json::from_str(&text(OutputFormat::Json, Columns::Value, &TWO[..1])).unwrap();
    assert_eq!(one, serde_json::json!({"key": "a", "value": "1\t2"}));
    assert_eq!(
        text(OutputFormat::Jsonl, Columns::Key, TWO),
        "{\"key\":\"a\"}\n{\"key_b64\":\"/w==\"}\n"
    );
}

#[test]
fn json_has_the_time_to_live_of_values_that_expire() {
    let mut out = Vec::new();
    let mut pairs = output(OutputFormat::Json).pairs_to(Columns::PairWithTtl, &mut out);
    pairs.push_with_ttl(b"a", b"1", 90).unwrap();
    pairs.push_with_ttl(b"b", b"2", 0).unwrap();
    assert_eq!(pairs.finish().unwrap(), 2);
    let expected = b"[{\"key\":\"a\",\"value\":\"1\",\"ttl_seconds\":90},\n \
                     {\"key\":\"b\",\"value\":\"2\"}]\n";
    let list = |text: &[u8]| serde_json::from_slice::<Value>(text).unwrap();
    assert_eq!(list(&out), list(expected));
}

#[test]
fn records_are_printed_in_every_format() {
    let record = |id: u64| Record {
        cells: vec![id.to_string(), "a,b".to_owned()],
        json: serde_json::json!({ "id": id.to_string(), "start": "a,b" }),
    };
    let print = |format| {
        let mut out = Vec::new();
        output(format).records_to(&mut out, &["id", "start"], vec![record(1), record(2)]).unwrap();
        String::from_utf8(out).unwrap()
    };
    assert_eq!(print(OutputFormat::Plain), "1\ta,b\n2\ta,b\n");
    assert_eq!(print(OutputFormat::Csv), "id,start\n1,\"a,b\"\n2,\"a,b\"\n");
    assert_eq!(
        print(OutputFormat::Json),
        "[{\"id\":\"1\",\"start\":\"a,b\"},{\"id\":\"2\",\"start\":\"a,b\"}]\n"
    );
    assert_eq!(print(OutputFormat::Jsonl).lines().count(), 2);
    assert!(print(OutputFormat::Table).contains("start"));
}

#[test]
fn json_fields_are_parsed() {
    for (key, value) in TWO {
        let Value::Object(object) = json_pair(Columns::Pair, key, value) else {
            panic!("an object")
        };
        assert_eq!(json_bytes(&object, "key").unwrap().as_deref(), Some(*key));
        assert_eq!(json_bytes(&object, "value").unwrap().as_deref(), Some(*value));
        assert_eq!(json_bytes(&object, "other"), Ok(None));
    }
    let bad = serde_json::json!({"key": 1, "value_b64": "?"});
    let Value::Object(bad) = bad else { panic!("an object") };
    assert_eq!(json_bytes(&bad, "key").unwrap_err(), r#""key" is not a string"#);
    assert!(json_bytes(&bad, "value").unwrap_err().starts_with(r#""value_b64": Invalid"#));
}

#[test]
fn csv_quotes_and_has_a_header_even_when_empty() {
    let expected = "key,value\na,1\\t2\n\\xff,\"say \"\"x\"\", y\"\n";
    assert_eq!(text(OutputFormat::Csv, Columns::Pair, TWO), expected);
    assert_eq!(text(OutputFormat::Csv, Columns::Key, &[]), "key\n");
}

#[test]
fn csv_has_no_cell_that_looks_like_a_windows_path() {
    for (bytes, escaped) in [("Q:\nWhy", r"\x51:\nWhy"), ("\\item\nx", r"\x5citem\nx")] {
        assert_eq!(csv_cell(&show(bytes.as_bytes())), escaped);
        assert_eq!(crate::escape::parse(escaped).unwrap(), bytes);
    }
}

#[test]
fn csv_escapes_the_first_byte_of_a_formula() {
    let line = |cell: &str| {
        let printed = text(OutputFormat::Csv, Columns::Pair, &[(cell.as_bytes(), cell.as_bytes())]);
        printed.strip_prefix("key,value\n").unwrap().trim_end().to_owned()
    };
    for (cell, escaped) in [
        ("=1+1", r"\x3d1+1"),
        ("+1+1", r"\x2b1+1"),
        ("-A1", r"\x2dA1"),
        ("-inf", r"\x2dinf"),
        ("@SUM(A1)", r"\x40SUM(A1)"),
        (" =1", r"\x20=1"),
        ("\t=1", r"\t=1"),
        ("\r=1", r"\r=1"),
    ] {
        assert_eq!(line(cell), format!("{escaped},{escaped}"));
        assert_eq!(crate::escape::parse(escaped).unwrap(), cell);
    }
    assert_eq!(csv_cell("=F(\"a\",1)"), r#""\x3dF(""a"",1)""#);
    for cell in ["-5", "+5", "-1.5e-3", "-", "a=1", "é", ""] {
        assert_eq!(line(cell), format!("{cell},{cell}"));
    }
}

#[test]
fn a_table_of_several_blocks_has_every_row() {
    let keys: Vec<String> = (0..BLOCK_ROWS + 3).map(|n| format!("key{n}")).collect();
    let pairs: Vec<(&[u8], &[u8])> = keys.iter().map(|key| (key.as_bytes(), &b"v"[..])).collect();
    let table = text(OutputFormat::Table, Columns::Pair, &pairs);
    assert!(keys.iter().all(|key| table.contains(key.as_str())));
    assert_eq!(text(OutputFormat::Table, Columns::Value, &TWO[..1]), "1\\t2\n");
}

#[test]
fn buffered_pairs_are_not_printed() {
    let mut output = output(OutputFormat::Json);
    let buffer = output.buffer();
    let mut out = Vec::new();
    let mut pairs = output.pairs_to(Columns::Pair, &mut out);
    pairs.push(b"k", b"v").unwrap();
    assert_eq!(pairs.finish().unwrap(), 1);
    assert_eq!(out, b"");
    assert_eq!(buffer.take(), [("k".into(), "v".into())]);
}

#[test]
fn control_characters_in_cells_are_escaped() {
    for format in [OutputFormat::Table, OutputFormat::Plain, OutputFormat::Csv] {
        let output = Output { header: false, ..output(format) };
        let mut printed = Vec::new();
        output.rows_to(&mut printed, &[], &[vec!["\x1b[2J\t\n\\0".to_owned()]]).unwrap();
        assert!(String::from_utf8(printed).unwrap().contains(r"\x1b[2J\t\n\0"), "{format:?}");
    }
}

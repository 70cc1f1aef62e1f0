//! Tests of CSV, and of the titles and headers of tables.

use crate::records::lines::LINE_BYTES_MAX;
use crate::records::tests::{assert_parts, dropping, ok, read};
use crate::records::{Escapes, InputFormat, Options, RecordError, Records};

const HEADER: &str = "line 1: skipped as a header";

#[track_caller]
fn check_with(options: Options, input: &str, pairs: &[(&str, &str)], notes: &[&str]) {
    let (got, got_notes) = read("a.csv", input.as_bytes(), options);
    let expected: Vec<_> = pairs.iter().map(|(key, value)| ok(key, value)).collect();
    assert_eq!(got, expected, "{input:?}");
    assert_parts(&got_notes, notes);
}

#[track_caller]
fn check(input: &str, pairs: &[(&str, &str)], notes: &[&str]) {
    check_with(Options::default(), input, pairs, notes);
}

fn errors(input: &[u8]) -> Vec<String> {
    read("a.csv", input, Options::default()).0.into_iter().filter_map(Result::err).collect()
}

#[test]
fn quotes_and_line_ends_are_no_part_of_cells() {
    let pairs = [("a", "say \"hi\", 5\""), ("b,", "x\r\n\ny"), ("c", ""), ("d", "5\" x")];
    let rows = ["key,value", "a,\"say \"\"hi\"\", 5\"\"\"", "", "\"b,\",\"x\r\n\ny\"", ",", "c,"];
    for end in ["\n", "\r\n", "\r"] {
        let input = rows.join(end) + end + "\u{feff}\"d\",5\" x";
        check(&input, &pairs, &[HEADER]);
        check(&(input + end), &pairs, &[HEADER]);
    }
    let null = Options { null: true, ..Options::default() };
    check_with(null, "key,value\0a,\"x,\"\0b,\n\0", &[("a", "x,"), ("b", "\n")], &[HEADER]);
}

#[test]
fn the_first_row_decides_the_delimiter() {
    check("key;value\na;1,5\n", &[("a", "1,5")], &[HEADER, "taken to be ';'"]);
    check("key\tvalue\na,b\t\"1\"\n", &[("a,b", "1")], &[HEADER, "taken to be '\\t'"]);
    check("key|value\na|1\n", &[("a", "1")], &[HEADER, "taken to be '|'"]);
    check("\"1,b\";2\n", &[("1,b", "2")], &["as a record", "taken to be ';'"]);
    check("key;value;a, b\na;1;\n", &[("a", "1")], &[HEADER, "taken to be ';'"]);
    check("sep=;\nkey;value\na;1\n", &[("a", "1")], &["line 2: skipped"]);
    let options = Options { delimiter: Some(b';'), header: Some(false), ..Options::default() };
    check_with(options, "Doe, J;1\n", &[("Doe, J", "1")], &[]);
}

#[test]
fn a_header_names_the_columns_and_dropped_ones_are_reported() {
    check_with(
        dropping(),
        "Value, KEY,ttl\n1,a,\n2,b,60\n",
        &[("a", "1"), ("b", "2")],
        &[HEADER, "3 \"ttl\""],
    );
    let first = "line 1: \"0\", \"w\" is loaded as a record";
    check("0,w\n1, x\n", &[("0", "w"), ("1", " x")], &[first, "line 2: spaces"]);
    check_with(
        dropping(),
        "a1,1,x,y\n",
        &[("a1", "1")],
        &["as a record", "line 1: dropped: column 3, 4"],
    );
    check("key,value\n\"key\",value\n", &[("key", "value")], &[HEADER]);
    let header = Options { header: Some(true), ..Options::default() };
    check_with(header, "id,name\n1,x,,\n", &[("1", "x")], &[]);
    let named = |key: &str| Options {
        key_field: Some(key.to_owned()),
        value_field: Some("name".to_owned()),
        ..Options::default()
    };
    check_with(named("id"), "name,age,id\nx,30,1\n", &[("1", "x")], &["column 2 \"age\""]);
    let missing = "line 1: no column is named \"nr\": \"name\", \"id\"".to_owned();
    assert_eq!(read("a.csv", b"name,id\nx,1\n", named("nr")).0, [Err(missing)]);
}

#[test]
fn a_column_may_have_times_to_live() {
    let input = &b"key,value,ttl_seconds\na,1,60\nb,2,\nc,3\nd,4,0\ne,5,1h\n"[..];
    let records = Records::open(input, "-", Options::default()).unwrap();
    let ttls: Vec<_> = records.map(|record| record.ok().map(|r| r.ttl_seconds)).collect();
    assert_eq!(ttls, [Some(60), Some(0), Some(0), None, None]);
    let in_words = &b"Key,Value,TTL seconds\na,1,60\n"[..];
    let first = Records::open(in_words, "-", Options::default()).unwrap().next();
    assert_eq!(first.unwrap().unwrap().ttl_seconds, 60);
}

#[test]
fn the_header_of_export_means_escapes() {
    let below = |rows: &str| format!("key,value,ttl_seconds\n{rows}");
    let exported = below("a,x'00',\n\\x3d1,C:\\\\temp\\n,\nU:\\x01,1,\n");
    let pairs = [("a", "x'00'"), ("=1", "C:\\temp\n"), ("U:\x01", "1")];
    check(&exported, &pairs, &[HEADER, "3: escapes are decoded"]);
    check(&below("u:\\0\\x01,1,\n"), &[("u:\0\x01", "1")], &[HEADER, "escapes are decoded"]);
    for path in [r"C:\temp\new", r"\\files\new"] {
        let input = below(&format!("a,{path}\n"));
        assert_parts(&errors(input.as_bytes()), &["two readings"]);
        let off = Options { escapes: Some(Escapes::Off), ..Options::default() };
        check_with(off, &input, &[("a", path)], &[HEADER]);
    }
    let invalid = below("a,\\n\nb,C:\\Users\n");
    assert_parts(&errors(invalid.as_bytes()), &["line 3: \"C:\\Users\" has a"]);
}

#[test]
fn backslashes_that_export_cannot_have_written_are_text() {
    for text in [r"C:\Users", r#"{x:"\"a"}"#, r"a\", r"\xZ"] {
        check(&format!("key,value\na,{text}\n"), &[("a", text)], &[HEADER]);
    }
    check("Key,Value\na,C:\\temp\n", &[("a", r"C:\temp")], &[HEADER]);
}

#[test]
fn invalid_rows_are_named_by_their_first_line() {
    let input = b"Title\nkey;value\na;\"1\n2\"\n\nb\nc;x;y\nd;\"Hi\" there\ne;\xfc\nf;1\n";
    let parts = ["6: key and value need 2", "7: 3 cells", "8: text follows", "9: not UTF-8"];
    assert_parts(&errors(input), &parts);
    assert_eq!(read("a.csv", input, Options::default()).0.last(), Some(&ok("f", "1")));
}

#[test]
fn rows_after_an_open_quote_are_never_loaded_or_skipped_as_one() {
    for input in ["a,\"1\nb,2\n", "a,\"1", "a,\"1\nb,\"2\"\nc,3\n"] {
        let first = Records::open(input.as_bytes(), "a.csv", Options::default()).unwrap().next();
        assert!(matches!(first, Some(Err(RecordError::Io { line: 1, .. }))), "{input:?}");
    }
}

#[test]
fn the_length_of_a_row_is_limited() {
    let lines = format!("{}\n", "x".repeat(1000)).repeat(LINE_BYTES_MAX / 1000);
    for row in [format!("a,\"{lines}\""), format!("a,1{}", ",".repeat(1 << 16))] {
        assert_parts(
            &errors(format!("key,value\n{row}\n").as_bytes()),
            &["2: the row is too long"],
        );
    }
}

#[test]
fn a_title_above_the_header_is_skipped() {
    let titles = ["Users\n", "Users,,\n,,\nMarch,,\n\n", "\"Users, March\"\n", "# users, March\n"];
    for (title, path) in titles.iter().flat_map(|title| [(title, "a.csv"), (title, "-")]) {
        for (delimiter, end) in [(",", "\n"), (";", "\r\n"), (",", "\r"), ("\t", "\n")] {
            let input = format!("{title}Note,Value,Key\nx,1,a\nshort\n");
            let input = input.replace(',', delimiter).replace('\n', end);
            let (pairs, notes) = read(path, input.as_bytes(), dropping());
            assert_eq!(pairs[0], ok("a", "1"), "{path} {input:?}");
            let last_line = format!("line {}: key and value need", title.lines().count() + 3);
            assert!(pairs[1].as_ref().is_err_and(|error| error.starts_with(&last_line)));
            assert!(notes[0].contains("is skipped as a title"), "{notes:?}");
        }
    }
    let pairs = [("a", "1")];
    check("Users, March\nkey;value\na;1\n", &pairs, &["title", "2: skipped", "taken to be ';'"]);
    let header = Options { header: Some(true), ..Options::default() };
    check_with(header.clone(), "Users,\nid,name\na,1\n", &pairs, &["title"]);
    assert_eq!(read("a.tsv", b"Users\t\nid\tname\na\t1\n", header).0, [ok("a", "1")]);
    let by_id = Options { key_field: Some("id".to_owned()), ..Options::default() };
    check_with(by_id.clone(), "Saved,today\nid,name\na,1\n", &pairs, &["title"]);
    assert_eq!(read("a.tsv", b"id\tname\na\t1\n", by_id).0, [ok("a", "1")]);
    let whole = Options { whole_records: true, ..Options::default() };
    check_with(whole, "Users,\nid,n\na,1\n", &[("a", r#"{"id":"a","n":"1"}"#)], &["title", "key"]);
}

#[test]
fn a_title_or_a_header_may_have_quotes_and_line_breaks() {
    let header = Options { header: Some(true), ..Options::default() };
    for (title, note) in [("\"Users\n\nMarch\",\n", "to line 4"), ("Screens 27\",\n", "to line 2")]
    {
        check(&format!("{title}key,value\na,1\n"), &[("a", "1")], &[note, "as a header"]);
        check_with(header.clone(), &format!("{title}id,name\na,1\n"), &[("a", "1")], &[note]);
    }
    for input in ["\"user\nid\",name\n1,x\n", "\"Users\nMarch\",\nid,name\n1,x\n"] {
        assert_parts(&errors(input.as_bytes()), &["may be a header"]);
    }
}

#[test]
fn a_row_that_may_be_a_header_is_refused_before_any_record() {
    for (path, input, cause) in [
        ("a.csv", "id,name\n1,x\n", "line 1: \"id,name\" may be a header"),
        ("a.csv", "key,2024\na,1\n", "line 1: \"key,2024\" may be a header"),
        ("a.csv", "Users,\nkey,name\na,1\n", "line 2: \"key,name\" may be a header"),
        ("a.csv", "Saved,2024\nkey,value\na,1\n", "but line 1 above it looks like a record"),
        ("a.csv", "Saved,2024\nkey,name\na,1\n", "line 1: \"Saved,2024\" may be a header"),
        ("a.tsv", "key\tvalue\na\t1\n", "line 1: \"key value\" may be a header"),
    ] {
        let (pairs, _) = read(path, input.as_bytes(), Options::default());
        assert!(matches!(&pairs[..], [Err(error)] if error.contains(cause)), "{input}: {pairs:?}");
        let records = Options { header: Some(false), ..Options::default() };
        let (pairs, _) = read(path, input.as_bytes(), records);
        assert_eq!(pairs.iter().flatten().count(), input.lines().count(), "{input}");
    }
}

#[test]
fn a_first_row_that_is_unlike_the_second_needs_an_option() {
    for rows in [
        "id,name\n1,x\n",
        "id,name\nalice,Oslo\n",
        "id,2025,2026\na,1,2\n",
        "id,2025\na,1\n",
        "id,\n1,x\n",
        "Column1,Column2\n1,2\n",
        "Report 2026,Q1\nid,name\n1,x\n",
        "Saved: today,10:30\nid,name\n1,x\n",
        "1. Quarter,\n2025-01-01,\nid,name\n1,x\n",
    ] {
        for (path, delimiter) in [("a.csv", ","), ("a.tsv", "\t"), ("-", "\t")] {
            let input = rows.replace(',', delimiter);
            let (pairs, _) = read(path, input.as_bytes(), Options::default());
            let is_refusal = |error: &String| error.contains("(--no-header loads it)");
            assert!(matches!(&pairs[..], [Err(error)] if is_refusal(error)), "{input}: {pairs:?}");
        }
    }
}

#[test]
fn a_first_row_that_is_like_the_second_is_a_record() {
    for rows in ["a,1\nb,2.5\n", "7,x\n12,y\n", "user1,x\nuser2,y\n", "u/al,x\nu/bo,y\n", "k1,x\n"]
    {
        for (path, delimiter) in [("a.csv", ","), ("a.tsv", "\t")] {
            let (pairs, _) =
                read(path, rows.replace(',', delimiter).as_bytes(), Options::default());
            assert_eq!(pairs.iter().flatten().count(), rows.lines().count(), "{rows}: {pairs:?}");
        }
    }
}

#[test]
fn a_title_of_two_cells_is_not_taken_for_the_header() {
    let header = Options { header: Some(true), ..Options::default() };
    let whole = Options { whole_records: true, ..Options::default() };
    let by_id = Options { key_field: Some("id".to_owned()), ..header.clone() };
    for (path, delimiter) in [("a.csv", ","), ("a.tsv", "\t")] {
        let input = "Report 2026,Q1\nid,name\n1,x\n2,y\n".replace(',', delimiter);
        for options in [&header, &whole] {
            let (pairs, _) = read(path, input.as_bytes(), options.clone());
            let is_refusal = |error: &String| error.contains("--key-field");
            assert!(matches!(&pairs[..], [Err(error)] if is_refusal(error)), "{pairs:?}");
        }
        assert_eq!(read(path, input.as_bytes(), by_id.clone()).0, [ok("1", "x"), ok("2", "y")]);
    }
    let (pairs, _) = read("a.csv", b"# by Al, today\nid,name\nal,Oslo\n", header);
    assert!(matches!(&pairs[..], [Err(error)] if error.contains("--key-field")), "{pairs:?}");
}

#[test]
fn a_record_below_a_header_with_one_name_is_not_taken_for_the_header() {
    let header = Options { header: Some(true), ..Options::default() };
    let by_id = Options { key_field: Some("id".to_owned()), ..header.clone() };
    for (path, input) in [("a.csv", "id,\n1,x\n2,y\n"), ("a.tsv", "id\t\n1\tx\n2\ty\n")] {
        let (pairs, _) = read(path, input.as_bytes(), header.clone());
        assert!(matches!(&pairs[..], [Err(error)] if error.contains("--key-field")), "{pairs:?}");
        assert_eq!(read(path, input.as_bytes(), by_id.clone()).0, [ok("1", "x"), ok("2", "y")]);
    }
}

#[test]
fn the_format_tsv_has_no_header_unless_an_option_says_so() {
    let tsv = Options { format: Some(InputFormat::Tsv), ..Options::default() };
    let (pairs, notes) = read("-", b"id\tname\nx\ty\n", tsv.clone());
    assert_eq!(pairs, [ok("id", "name"), ok("x", "y")]);
    assert_parts(&notes, &["line 1: \"id name\" is loaded as a record (--header"]);
    let (pairs, _) = read("-", b"a\t\nvalue\tkey\n", tsv);
    assert!(matches!(&pairs[..], [Err(error)] if error.contains("--no-header")), "{pairs:?}");
}

#[test]
fn a_header_between_records_is_invalid() {
    assert_parts(&errors(b"key,value\na,1\nkey,value\nb,2\n"), &["line 3: the header is repeated"]);
    let late = "a,1\n".repeat(20) + "key,value\n";
    assert_parts(&errors(late.as_bytes()), &["line 21: this looks like a header"]);
    let header = Options { header: Some(true), ..Options::default() };
    let (pairs, _) = read("a.tsv", b"id\tname\na\t1\nid\tname\n", header);
    assert!(pairs[1].as_ref().is_err_and(|error| error.contains("repeated")), "{pairs:?}");
}

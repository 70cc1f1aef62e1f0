//! Tests of text that has two readings, and of fields that would be lost.

use super::tests::{dropping, ok, read};
use super::*;

/// The options that a message names, as a user would add them.
fn options(typed: &str) -> Options {
    fn choice<T: clap::ValueEnum>(word: &str) -> Option<T> {
        Some(T::from_str(word, false).unwrap())
    }
    let mut options = Options::default();
    let mut words = typed.split_whitespace();
    while let Some(option) = words.next() {
        let mut argument = || words.next().unwrap().trim_matches('\'');
        match option {
            "--format" => options.format = choice(argument()),
            "--escapes" => options.escapes = choice(argument()),
            "--quotes" => options.quotes = choice(argument()),
            "--base64" => options.base64 = choice(argument()),
            "--extra-fields" => options.extra_fields = choice(argument()),
            "--delimiter" => options.delimiter = Some(argument().as_bytes()[0]),
            "--header" => options.header = Some(true),
            "--whole-records" => options.whole_records = true,
            _ => panic!("unknown option {option}"),
        }
    }
    options
}

/// With the options `given`, the input stops at its last record, with an error that cannot be
/// skipped. That names the option of each reading, with which the record has this value.
#[track_caller]
fn check(path: &str, input: &str, given: &str, readings: [(&str, &str); 2]) {
    let mut records = Records::open(input.as_bytes(), path, options(given)).unwrap();
    let error = records.find_map(Result::err).unwrap_or_else(|| panic!("{input:?} is loaded"));
    assert!(matches!(error, RecordError::Io { .. }), "{input:?}: {error}");
    for (option, value) in readings {
        assert!(error.to_string().contains(option), "{input:?}: {error}");
        let typed = format!("{given} {option} {}", if option == BASE64_OFF { DROP } else { "" });
        let (pairs, _) = read(path, input.as_bytes(), options(&typed));
        let values: Vec<String> = pairs.into_iter().map(|pair| pair.unwrap().1).collect();
        assert_eq!(values.last().unwrap(), value, "{input:?} {option}");
    }
}

const BASE64_OFF: &str = "--base64 off";
const DROP: &str = "--extra-fields drop";

#[test]
fn a_backslash_that_may_start_an_escape_needs_an_option() {
    let readings = [("--escapes on", "CORP\nancy"), ("--escapes off", r"CORP\nancy")];
    for (path, above, key, given) in [
        ("a.csv", "key,value\n", "k2,", ""),
        ("a.csv", "key,value\r\nk1,1\r\n", "k2,", ""),
        ("a.csv", "key;value\r\n", "k2;", ""),
        ("a.csv", "key,value,ttl_seconds\r\n", "k2,", ""),
        ("a.csv", "k1,1\n", "k2,", ""),
        ("a.tsv", "k1\t1\n", "k2\t", ""),
        ("-", "k1\t1\r\n", "k2\t", "--format tsv"),
        ("-", "id\tname\n", "k2\t", "--format tsv --header"),
        ("a.tsv", "Key\tValue\n", "k2\t", ""),
    ] {
        check(path, &format!("{above}{key}CORP\\nancy\n"), given, readings);
    }
}

#[test]
fn no_cell_decides_for_a_later_one() {
    let (pairs, _) = read("a.csv", b"key,value\na,C:\\Users\nb,x\\ny\n", Options::default());
    assert_eq!(pairs[0], ok("a", r"C:\Users"));
    assert!(pairs[1].as_ref().is_err_and(|error| error.starts_with("line 3:")), "{pairs:?}");
}

#[test]
fn quotes_between_tabs_or_bars_need_an_option() {
    let readings = [("--quotes on", "27\" screen"), ("--quotes off", "\"27\"\" screen\"")];
    for (path, start) in [("a.tsv", "k1\t"), ("a.tsv", "key\tvalue\r\nk\t"), ("-", "key|value\nk|")]
    {
        check(path, &format!("{start}\"27\"\" screen\"\r\n"), "", readings);
    }
    let readings = [("--quotes on", "a\nk2\tb"), ("--quotes off", "b\"")];
    check("a.tsv", "k1\t\"a\nk2\tb\"\n", "", readings);
}

#[test]
fn quotes_with_one_reading_need_no_option() {
    for (path, input, given, value) in [
        ("a.tsv", "k1\t\"Hi\" there\n", "", "\"Hi\" there"),
        ("a.tsv", "k1\t{\"a\":\"\\\"\"}\n", "", r#"{"a":"\""}"#),
        ("-", "k1\t\"Hi\"\n", "--format tsv", "\"Hi\""),
        ("a.tsv", "k1\t\"Hi\"\n", "--format csv", "Hi"),
        ("a.tsv", "\"key\"\t\"value\"\n\"k1\"\t\"Hi\"\n", "", "Hi"),
    ] {
        assert_eq!(read(path, input.as_bytes(), options(given)).0, [ok("k1", value)], "{input:?}");
    }
}

#[test]
fn a_first_row_with_two_delimiters_needs_an_option() {
    check("a.csv", "7;1,5\n", "", [("--delimiter ';'", "1,5"), ("--delimiter ','", "5")]);
}

#[test]
fn no_column_or_field_is_dropped_unasked() {
    let object = r#"{"key":"a","value":"1","note":"x"}"#;
    let readings = [(DROP, "1"), ("--whole-records", object)];
    check("a.csv", "key,value,note\nb,2,\na,1,x\n", "", readings);
    check("a.tsv", "key\tvalue\tnote\na\t1\tx\n", "--header", readings);
    check("-", object, "", readings);
    check("a.tsv", "k1\t1\tx\n", "", [(DROP, "1"), ("--extra-fields join", "1\tx")]);
    let empty = br#"{"key":"a","value":"1","note":null}"#;
    assert_eq!(read("-", empty, Options::default()).0, [ok("a", "1")]);
}

#[test]
fn a_bar_at_the_end_of_a_value_is_not_dropped() {
    let (pairs, _) = read("-", b"key|value\nk1|a\nk2|b|\n", Options::default());
    assert_eq!(pairs[0], ok("k1", "a"));
    assert!(pairs[1].as_ref().is_err_and(|error| error.starts_with("line 3:")), "{pairs:?}");
}

#[test]
fn the_base64_of_a_dump_needs_an_option() {
    let consul = "[\n\t{\"key\": \"port\", \"flags\": 0, \"value\": \"ODA4MA==\"}\n]";
    let decoding = "--base64 values --extra-fields drop";
    check("-", consul, "", [(decoding, "8080"), (BASE64_OFF, "ODA4MA==")]);
    let (pairs, _) = read("-", consul.as_bytes(), dropping());
    assert!(matches!(&pairs[..], [Err(error)] if error.contains("base64")), "{pairs:?}");

    let etcd = r#"{"key":"cG9ydA==","mod_revision":2,"version":1,"value":"ODA4MA=="}"#;
    let decoding = "--base64 all --extra-fields drop";
    check("-", etcd, "", [(decoding, "8080"), (BASE64_OFF, "ODA4MA==")]);
    let more = format!("{etcd}\n{}\n{}", r#"{"key":"YQ==","mod_revision":3}"#, r#"{"key":"a b"}"#);
    let (pairs, _) = read("-", more.as_bytes(), options(decoding));
    assert_eq!(pairs[..2], [ok("port", "8080"), ok("a", "")]);
    assert!(pairs[2].as_ref().is_err_and(|error| error.contains("is not base64")), "{pairs:?}");
    let whole = format!(r#"{{"header":{{}},"kvs":[{etcd}]}}"#);
    let (pairs, _) = read("-", whole.as_bytes(), Options::default());
    assert!(matches!(&pairs[..], [Err(error)] if error.contains("jq .kvs")), "{pairs:?}");
}

#[test]
fn an_option_of_another_format_is_refused() {
    for (path, input, given) in [
        ("a.csv", "k1,MQ==\n", "--base64 values"),
        ("a.csv", "k1,1\n", "--extra-fields join"),
        ("a.json", "{}\n", "--quotes off"),
        ("a.json", "{}\n", "--base64 values --whole-records"),
    ] {
        let opened = Records::open(input.as_bytes(), path, options(given));
        assert!(matches!(opened, Err(OpenError::Options(_))), "{given}");
    }
}

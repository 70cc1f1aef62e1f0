//! `load` with the files that `export` and `scan` write, and with those of other programs.

use crate::harness::{Commands, Playground};

#[test]
fn every_export_is_loaded_unchanged() {
    let playground = Playground::new(&["--nodes", "1"]);
    let ok = |line: &str, input: &[u8]| playground.feed(line, input).ends(0).bytes.clone();
    let all_bytes: Vec<u8> = (0..=u8::MAX).collect();
    let texts =
        ["", " ", "=1+1", "C:\\temp\\new", "say \"hi\", ok;", "a\r\n", "x'00'", "\u{feff}ü"];
    let mut records = String::new();
    for bytes in texts.iter().map(|text| text.as_bytes()).chain([&all_bytes[..], b"value"]) {
        for key in [&[bytes, b"k"].concat()[..], b"key"] {
            let mut object = serde_json::Map::new();
            input::records::json::insert_bytes(&mut object, "key", key);
            input::records::json::insert_bytes(&mut object, "value", bytes);
            records += &format!("{}\n", serde_json::Value::Object(object));
        }
    }
    ok("load", records.as_bytes());
    let expected = ok("export", b"");
    for (export, load) in [
        ("export -o json", "load"),
        ("export -o csv", "load"),
        ("export -o plain", "load --format tsv"),
        ("rscan -o csv", "load --escapes on"),
        ("export -o csv --no-header", "load -f csv --no-header --escapes on"),
        ("export -0", "load -0"),
        ("export -0 -o json", "load -0"),
        ("export -0 -o csv", "load -0"),
        ("scan -0 -o csv", "load -0 --escapes on"),
        ("scan -0", "load -0 --format tsv"),
    ] {
        let exported = ok(export, b"");
        ok("del-range --all --yes", b"");
        ok(load, &exported);
        assert!(ok("export", b"") == expected, "{export} | {load}");
    }
    ok("load --txn", &expected);
    let exported = ok("export --txn -o csv", b"");
    ok("del-range --all --yes --txn", b"");
    ok("load --txn", &exported);
    assert!(ok("export --txn", b"") == expected, "the CSV of transactional data");

    for (export, cause) in
        [("scan -o table", "table"), ("scan -0", "--null"), ("scan -o csv", "--escapes on")]
    {
        playground.feed("load", ok(export, b"")).ends(1).says(cause);
    }
}

#[test]
fn a_first_record_is_not_taken_for_a_header_or_a_delimiter() {
    let playground = Playground::new(&["--stores", "1"]);
    for record in ["id\tname\n", "sep=\t\n"] {
        playground.feed("load --format tsv", record).ends(0);
        for (export, load) in [
            ("export -o plain", "load --format tsv"),
            ("export -o csv --no-header", "load --delimiter , --no-header --escapes on"),
        ] {
            let exported = playground.run(export).ends(0).bytes.clone();
            playground.run("del-range --all --yes").ends(0);
            playground.feed(load, exported).ends(0);
            playground.run("scan").is(0, record);
        }
        playground.run("del-range --all --yes").ends(0);
    }
}

#[test]
fn every_export_keeps_times_to_live() {
    let playground = Playground::new(&["--nodes", "1"]);
    playground.run("mput a 1 c ttl_seconds=5").ends(0);
    playground.run("put b 2 --ttl 1h").ends(0);
    for (export, load) in [
        ("export", "load"),
        ("export -o json", "load"),
        ("export -o csv", "load"),
        ("export -o csv --no-header", "load --delimiter , --no-header --escapes on"),
        ("export -o plain", "load --format tsv"),
        ("export -o plain -0", "load -0"),
        ("export -o raw", "load --escapes off --no-header"),
    ] {
        let exported = playground.run(export).ends(0).bytes.clone();
        playground.run("del-range --all --yes").ends(0);
        playground.feed(load, exported).ends(0);
        playground.run("scan").is(0, "a\t1\nb\t2\nc\tttl_seconds=5\n");
        let left = playground.run("ttl b").stdout;
        let is_kept = left.trim().parse().is_ok_and(|left: u64| (3_000..=3_600).contains(&left));
        assert!(is_kept, "{export} | {load}: {left}");
        playground.feed("shell", "ttl a; ttl c").is(0, "never\nnever\n");
    }
}

#[test]
fn guesses_and_the_assumed_format_are_named() {
    let dir = tempfile::tempdir().unwrap();
    let playground = Playground::start(dir.path(), &["--nodes", "1"]);
    let sheet = "\u{feff}Key;Value;Note\r\npath;C:\\temp\\new;x\r\ntext;\"1,5\n\"\"ü\"\"\";\r\n";
    let file = dir.path().join("sheet.csv");
    std::fs::write(&file, sheet.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<_>>())
        .unwrap();
    let notes =
        playground.run_args(&["load", "--extra-fields=drop", file.to_str().unwrap()]).stderr;
    for part in ["skipped as a header", "';'", "column 3 \"Note\"", "2 records"] {
        assert!(notes.contains(part), "{part}: {notes}");
    }
    playground.run("get path -o raw").is(0, "C:\\temp\\new");
    playground.run("get text -o raw").is(0, "1,5\n\"ü\"");

    // The records before a late stop are written, and a repeated load completes them.
    let late = "key,value\r\nl/1,plain\r\nl/2,CORP\\nancy\r\nl/3,last\r\n";
    let stopped = playground.feed("load --skip-bad", late);
    stopped.ends(1).says("line 3").says("--escapes off").says("before the error are written");
    playground.run("scan --prefix l/").is(0, "l/1\tplain\n");
    playground.feed("load --escapes off", late).ends(0);
    playground.run("scan --prefix l/ -o raw").is(0, "l/1\tplain\nl/2\tCORP\\nancy\nl/3\tlast\n");

    for (line, code) in [("load", 1), ("load --skip-bad", 0)] {
        playground
            .feed(line, "a,1\n")
            .ends(code)
            .says("stdin was read as jsonl, the default (--format");
    }
    playground.feed("load --format jsonl --delimiter ;", "{}").ends(2);
}

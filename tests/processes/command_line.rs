//! What the verbs for data do with a user's own values (`--escaped`, `--literal`), in both key
//! spaces (`--txn`), with counters, and in scripts.

use crate::harness::command;
use crate::harness::wait_for;
use crate::harness::{Commands, Outcome, Playground};
use client::TxnOptions;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::io::{BufRead, BufReader, Write};
use std::os::unix::ffi::OsStrExt;
use std::process::Stdio;

#[test]
fn arguments_are_taken_as_typed_unless_escapes_are_chosen() {
    let cluster = Playground::new(&["--nodes=1"]);
    let stored = |value: &str| _ = cluster.run("get v -o raw").is(0, value);
    for value in [r"C:\temp\new", r#"{"q":"say \"hi\"\n"}"#, r"^\d+$", r"a\", "grüße"] {
        cluster.run_args(&["put", "v", value]).is(0, "").omits("escape");
        stored(value);
    }
    cluster.run(r"put dir\new 1").is(0, "");
    cluster.run(r"scan --prefix dir\n").is(0, "dir\\\\new\t1\n");
    cluster.run(r"get dir\\new --escaped").is(0, "1\n");
    for value in ["x'00'", r"\x00"] {
        cluster.run_args(&["put", "v", value]).is(0, "").says("--escaped");
        stored(value);
        cluster.run_args(&["put", "v", value, "--escaped"]).is(0, "");
        stored("\0");
    }
    let not_utf8 = OsStr::from_bytes(b"\xff");
    Outcome::of(cluster.command().args(["put", "v"]).arg(not_utf8)).ends(2).says("--escaped");

    for (variable, option, expected) in [
        ("FLOTILLA_ESCAPED", "--timeout=1m", "a\tb"),
        ("FLOTILLA_ESCAPED", "--literal", r"a\tb"),
        ("FLOTILLA_LITERAL", "--escaped", "a\tb"),
    ] {
        let mut put = cluster.command();
        Outcome::of(put.args(["put", "v", r"a\tb", option]).env(variable, "1")).is(0, "");
        stored(expected);
    }

    for (runner, space) in [("shell", ""), ("txn", " --txn")] {
        for (option, expected) in [("", r#"\t\t\t""#), (" --escaped", "\\t\t\t\"")] {
            cluster.feed(&format!("{runner}{option}"), r#"put v '\t'\t"\t\"""#).is(0, "");
            cluster.run(&format!("get v -o raw{space}")).is(0, expected);
        }
    }
    cluster.feed("shell --literal", r"put --escaped v 'a\'\t").is(0, "");
    stored("a\\\t");
}

#[test]
fn a_value_names_a_file_only_with_the_option() {
    let cluster = Playground::new(&["--nodes=1"]);
    let file = cluster.dir.join("secret");
    std::fs::write(&file, "contents").unwrap();
    let path = &file.display().to_string();
    let stored = |value: &str| _ = cluster.run("get v -o raw --txn").is(0, value);
    let at_path = &format!("@{path}");
    for (global, typed, value) in [
        ("--literal", at_path, &**at_path),
        ("", at_path, &**at_path),
        ("", &format!("--file {path}"), "contents"),
    ] {
        let feed = |runner: &str, lines: &str| {
            let command = format!("{runner} {global}");
            cluster.feed(command.trim_end(), lines.replace("VALUE", typed)).ends(0);
        };
        for (runner, lines) in [
            ("--txn shell", "put v VALUE"),
            ("--txn shell", "mput v VALUE"),
            ("--txn shell", "append v VALUE"),
            ("--txn shell", "cas v --absent VALUE"),
            ("txn", "insert v VALUE"),
        ] {
            cluster.run("del v --txn").ends(0);
            feed(runner, lines);
            stored(value);
        }
        feed("txn", "if v = VALUE; get v");
        feed("--txn shell", "cas v --delete VALUE");
    }

    cluster.run_args(&["put", "--txn", "v", at_path]).is(0, "");
    stored(at_path);
    // No single word stands for both the option and a path.
    for word in ["--file".to_owned(), format!("--file={path}")] {
        cluster.feed_args(&["put", "--txn", "v", &word], b"input").ends(2);
        stored(at_path);
    }
}

#[test]
fn a_bare_dash_is_refused_on_the_command_line() {
    let cluster = Playground::new(&["--nodes=1"]);
    for line in [
        "put a -",
        "put a - --txn",
        "put a - --etcd",
        "put a - --if-version 0",
        "mput a 1 b -",
        "append a -",
        "cas a --absent -",
        "cas a - 1",
    ] {
        cluster.run(line).is(2, "").says("`--file -`").says("--literal");
    }
    cluster.feed("mput --file a - b -", "input").is(2, "").says("only one value");
    for runner in ["shell", "txn"] {
        cluster.feed(runner, "put a --file -\n").is(2, "").says("cannot read stdin");
    }
    cluster.run("scan").is(0, "");

    cluster.feed("put a --file -", "in").is(0, "");
    cluster.feed("append --literal a --file -", "put").is(0, "5\n");
    cluster.feed("put --literal b -", "input").is(0, "");
    cluster.feed("shell", "put c -\nscan").is(0, "a\tinput\nb\t-\nc\t-\n");
    cluster.feed("txn", "put d -\nget d").is(0, "d\t-\n");
}

#[test]
fn get_into_a_pipe_gives_the_stored_bytes() {
    let cluster = Playground::new(&["--nodes=1"]);
    cluster.feed("put line --file -", r#"{"a":"\n"}"#).is(0, "");
    cluster.run("get line").is(0, "{\"a\":\"\\n\"}\n").omits("warning");
    for file in [&b"\xff\0\x1b"[..], b"two\nlines\n"] {
        cluster.feed("put file --file -", file).is(0, "");
        assert_eq!(cluster.run("get file").bytes, file);
    }
    cluster.feed("shell", "get file; echo end").is(0, "two\nlines\n\nend\n");
    cluster.run("get file -o plain").is(0, "two\\nlines\\n\n");
    cluster.run("mget file").is(0, "file\ttwo\\nlines\\n\n");
}

#[test]
fn every_verb_for_data_works_in_transactional_data() {
    let cluster = Playground::new(&["--nodes=1"]);
    cluster.run("mput a raw z raw").is(0, "");
    for (line, code, stdout) in [
        ("put a 1", 0, ""),
        ("mput b 2 c 3", 0, ""),
        ("append a 0", 0, "2\n"),
        ("incr a -3", 0, "7\n"),
        ("cas b 1 4", 6, ""),
        ("cas b 2 4", 0, ""),
        ("cas d --absent 5", 0, ""),
        ("cas d --absent 6", 6, ""),
        ("cas d 6 --delete", 6, ""),
        ("cas d 5 --delete", 0, ""),
        ("del c", 0, ""),
        ("get a", 0, "7\n"),
        ("ttl a", 0, "never\n"),
        ("ttl z", 3, ""),
        ("mget b a", 0, "b\t4\na\t7\n"),
        ("rscan -k", 0, "b\na\n"),
        ("count", 0, "2\n"),
        ("export b", 0, "{\"key\":\"b\",\"value\":\"4\"}\n"),
        ("put a 1 --ttl 1h", 2, ""),
        ("incr a --ttl 1h", 2, ""),
        ("cas a 7 8 --ttl 1h", 2, ""),
        ("expire a 1h", 2, ""),
        ("export --ttl", 2, ""),
        ("backup verify none", 2, ""),
    ] {
        cluster.run(&format!("{line} --txn")).is(code, stdout);
    }
    cluster.run("scan --at now").is(0, "a\t7\nb\t4\n");
    cluster.feed("--txn shell", "put s 1\nget s --at now").is(0, "1\n");
    let lines = "begin\nappend s 0\nincr s\ncas s 11 12\ncount s\nttl s\nrollback\nget s --txn";
    cluster.feed("shell", lines).is(0, "2\n11\n1\nnever\n1\n");
    let expiring = "{\"key\":\"e\",\"value\":\"1\",\"ttl_seconds\":9}";
    cluster.feed("load --txn", expiring).is(1, "").says("line 1").says("does not expire");
    cluster.run("del-range --all --yes --txn").is(0, "").says("3 keys in one transaction");
    cluster.run("count --txn").is(0, "0\n");
    cluster.run("scan").is(0, "a\traw\nz\traw\n");
}

#[test]
fn load_and_del_range_use_as_many_transactions_as_they_need() {
    let cluster = Playground::new(&["--nodes=1"]);
    let run = |line: &str| cluster.run(&format!("{line} --txn --timeout 2m"));
    // One transaction holds 64 MiB.
    run("load --generate 11 --value-bytes 6200000 --key-prefix large").is(0, "");
    run("count").is(0, "11\n");
    run("load --generate 4100 --value-bytes 1 --key-prefix small").is(0, "");
    cluster.run("count").is(0, "0\n");
    run("del-range --all --yes").is(0, "").says("4111 keys in 2 transactions");
    run("count").is(0, "0\n");
}

#[test]
fn a_miss_names_a_key_of_the_other_space() {
    let cluster = Playground::new(&["--nodes=1"]);
    cluster.run_args(&["txn", "put t 1"]).is(0, "");
    cluster.run("put r 1").is(0, "");
    let txn = "transactional data has the key 't'";
    let raw = "raw data has the key 'r'";
    for (line, code, stdout, note) in [
        ("get t", 3, "", txn),
        ("mget r t", 3, "r\t1\n", txn),
        ("ttl t", 3, "", txn),
        ("expire t 1h", 3, "", txn),
        ("cas t 1 2", 6, "", txn),
        ("del t", 0, "", txn),
        ("scan s", 0, "", txn),
        ("count s", 0, "0\n", txn),
        ("export s", 0, "", txn),
        ("del-range s --yes", 0, "", txn),
        ("get r --txn", 3, "", raw),
        ("scan a s --at now", 0, "", raw),
        ("mvcc r", 3, "", raw),
        ("del-range a s --yes --txn", 0, "", raw),
    ] {
        // On a busy machine the search may reach its time limit.
        wait_for(line, || cluster.run(line).is(code, stdout).stderr.contains(note).then_some(()));
    }
    cluster.run("get neither").is(3, "").omits("note");
    cluster.run("scan").is(0, "r\t1\n").omits("note");
    cluster.run("scan --limit 0").is(0, "").omits("note");
}

/// With a timeout of an hour, a search that waited for it would outlast the test.
#[test]
fn the_search_in_the_other_space_does_not_wait_for_timestamps() {
    let cluster = Playground::new(&["--stores=1"]);
    let mut shell = command(&cluster.dir);
    shell.args(["shell", "--timeout=1h", "-e", &cluster.endpoints[0]]);
    shell.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null());
    let mut shell = shell.spawn().unwrap();
    let mut stdin = shell.stdin.take().unwrap();
    writeln!(stdin, "put r 1; get r").unwrap();
    BufReader::new(shell.stdout.as_mut().unwrap()).read_line(&mut String::new()).unwrap();

    let scheduler = cluster.report["processes"][0]["pid"].as_str().unwrap();
    let scheduler = Pid::from_raw(scheduler.parse().unwrap());
    kill(scheduler, Signal::SIGSTOP).unwrap();
    // At the time limit of each search, these would outlast the test as well.
    write!(stdin, "{}", "get k\n".repeat(1_000)).unwrap();
    drop(stdin);
    let status = wait_for("a shell that ends", || shell.try_wait().unwrap());
    kill(scheduler, Signal::SIGCONT).unwrap();
    assert_eq!(status.code(), Some(3));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn counters_expiry_and_conditional_deletion() {
    let cluster = Playground::new(&["--nodes=1"]);
    let client = cluster.client().await;
    let entry = async || client.get_entry("n").await.unwrap().expect("it exists");
    cluster.run("incr n").is(0, "1\n");
    cluster.run("incr n -5 -o json").is(0, "{\"key\":\"n\",\"value\":\"-4\"}\n");
    cluster.run("incr n -9223372036854775807").is(1, "").says("exceeds 64 bits");
    cluster.run("expire missing 1h").is(3, "");

    // An increment that has read the value before a change of its expiry is not applied.
    for ttl in ["2h", "1h", "never", "30m", "1h"] {
        let before = entry().await;
        cluster.run(&format!("expire n {ttl}")).is(0, "");
        assert!(!client.replace_entry(before, "0").await.unwrap());
    }
    let expiry = entry().await.expires_at_ms;
    cluster.run("incr n 6").is(0, "2\n");
    assert!(expiry > 0 && entry().await.expires_at_ms == expiry);
    cluster.run("incr n --ttl 3h").is(0, "3\n");
    assert!(entry().await.expires_at_ms > expiry);
    cluster.run("expire n never").is(0, "");
    cluster.run("ttl n").is(0, "never\n");

    cluster.run("cas n 2 --delete").is(6, "").says("the current value is '3'");
    cluster.run("cas n 3 4 --delete").is(2, "");
    cluster.run("cas n 3 --delete").is(0, "");
    cluster.run("cas n 3 --delete").is(6, "").says("does not exist");
    cluster.run("count").is(0, "0\n");

    cluster.run("set text one").is(0, "");
    cluster.run("incr text").is(1, "").says("'one' is not a decimal integer");
    let longest = "k".repeat(proto::limits::KEY_BYTES_MAX);
    cluster.run(&format!("incr {longest}")).is(0, "1\n");
    cluster.run(&format!("incr {longest}")).is(0, "2\n");
}

#[test]
fn concurrent_increments_are_all_counted_and_keep_the_expiry() {
    let cluster = Playground::new(&["--nodes=1"]);
    for (shell, middle) in [("shell", "expire n 1h\n"), ("shell --txn", "")] {
        let shell = format!("{shell} --timeout 2m");
        let half = "incr n\n".repeat(20);
        let printed: BTreeSet<u32> = std::thread::scope(|scope| {
            let start = |middle: &str| {
                let cluster = &cluster;
                let shell = &shell;
                let script = [&half, middle, &half].concat();
                scope.spawn(move || cluster.feed(shell, &script).omits("error").stdout.clone())
            };
            let stdout = [middle, "", "", ""].map(start).map(|shell| shell.join().unwrap());
            stdout.concat().lines().map(|line| line.parse().unwrap()).collect()
        });
        assert_eq!(printed, (1..=160).collect());
    }
    let left: u64 = cluster.run("ttl n").stdout.trim().parse().expect("it expires");
    assert!(left <= 3_600, "{left}");
}

#[test]
fn a_script_decides_by_its_conditions() {
    let cluster = Playground::new(&["--nodes=1"]);
    cluster.feed("txn", "if a absent\nset a 1\nINCR n 2 # counted").is(0, "n\t2\n");
    for (condition, code) in [
        ("a = 1", 0),
        ("a = 2", 6),
        ("a != 2", 0),
        ("a != 1", 6),
        ("none != 1", 0),
        ("none = ''", 6),
        ("a exists", 0),
        ("none exists", 6),
        ("a absent", 6),
        ("a = 1; if n = 3", 6),
    ] {
        cluster.run("del done --txn").is(0, "");
        cluster.feed("txn --retry", format!("if {condition}\nput done 1")).is(code, "");
        assert_eq!(cluster.run("get done --txn").code == 0, code == 0, "{condition}");
    }
    let script = "if a = 1\nput a 2\nelse\nput late 1\nget a";
    cluster.feed("txn --pessimistic", script).is(0, "");
    cluster.run("get late --txn").is(3, "");
    cluster.feed("txn", script).is(0, "a\t2\n").says("the current value is '2'");
    cluster.feed("txn --read-only", "if a = 2; get late").is(0, "late\t1\n");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nothing_is_committed_without_a_lock_that_was_asked_for() {
    let cluster = Playground::new(&["--nodes=1"]);
    let mut holder = cluster.client().await.begin(TxnOptions::pessimistic()).await.unwrap();
    holder.lock_keys(vec!["seats".into()]).await.unwrap();
    // The time limit of a line overrides that of its transaction.
    let lines = "BEGIN --pessimistic --timeout 1h\nLOCK seats --timeout 500ms\nput order 1\ncommit";
    cluster.feed("shell", lines).is(6, "").says("rolled back after an error");
    let lines = "if seats absent\nput order 1";
    assert_ne!(cluster.feed("txn --timeout 1s", lines).code, 0);
    cluster.run("count --txn").is(0, "0\n");
    holder.rollback().await.unwrap();

    let lines = "begin\nput n one\nincr n\nput n 1\nINCR n --timeout 1m\ncommit";
    cluster.feed("shell", lines).is(6, "").says("rolled back after an error");
    cluster.feed("shell", "begin\nget n --ca-path other").is(2, "").says("another shell");
}

#[test]
fn the_shell_takes_capitals_comments_and_pasted_commands() {
    let cluster = Playground::new(&["--nodes=1"]);
    let lines = "# it's a comment\nSET color #fff # white\n$ flotilla -o raw get color\n\
                 flotilla DELETE color\nGET color\n# the end";
    cluster.feed("shell", lines).is(3, "#fff");
    let lines = "flotilla BEGIN --typo\nput astray 1\nROLLBACK\ncount";
    cluster.feed("shell", lines).is(0, "0\n");
}

#[test]
fn stores_follow_the_size_of_regions_that_is_set_for_the_cluster() {
    let cluster = Playground::new(&["--nodes=1"]);
    cluster.run("config set region_max_bytes=64KiB merge_schedule_limit=0").ends(0);
    let value = "v".repeat(16 << 10);
    let mut keys = 0..;
    // The scheduler alone would split one region once a minute.
    wait_for("many regions", || {
        cluster.run(&format!("put {} {value}", keys.next()?)).ends(0);
        (cluster.json(&["region", "ls"]).as_array()?.len() >= 4).then_some(())
    });
}

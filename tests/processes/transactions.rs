//! Transactions in concurrent shells and in scripts, reads of old versions, and the locks of a
//! killed shell.

use std::io::{BufRead, BufReader, Write};
use std::process::{Child, ChildStdin, Command, Stdio};
use std::sync::mpsc::{Receiver, channel};

use nix::sys::signal::{Signal, kill};

use crate::harness::{Commands, DEADLINE, Playground, command, pid_of, wait_for};

/// A running shell. After each line, an `echo` marks the end of its output (stdout and stderr).
struct Shell {
    child: Child,
    stdin: ChildStdin,
    lines: Receiver<String>,
    marks: u32,
}

impl Shell {
    fn start(playground: &Playground) -> Shell {
        Shell::start_with(playground, &["-e", &playground.endpoints.join(",")])
    }

    fn start_with(playground: &Playground, args: &[&str]) -> Shell {
        let (reader, writer) = std::io::pipe().expect("a pipe");
        let mut command = command(&playground.dir);
        command.arg("shell").args(args);
        command.stdin(Stdio::piped()).stdout(writer.try_clone().expect("a pipe")).stderr(writer);
        let mut child = command.spawn().expect("the binary starts");
        // Closes the write end in this process, so that the pipe ends with the shell.
        drop(command);
        let stdin = child.stdin.take().expect("piped");
        let (sender, lines) = channel();
        std::thread::spawn(move || {
            let lines = BufReader::new(reader).lines().map_while(Result::ok);
            lines.take_while(|line| sender.send(line.clone()).is_ok()).for_each(drop);
        });
        let mut shell = Shell { child, stdin, lines, marks: 0 };
        shell.run("");
        shell
    }

    /// Enters a line without waiting for its output.
    fn enter(&mut self, line: &str) {
        self.marks += 1;
        writeln!(self.stdin, "{line}\necho mark-{}", self.marks).expect("the shell is running");
    }

    /// Waits for the end of all entered lines, and returns their output.
    fn output(&mut self) -> String {
        let mark = format!("mark-{}", self.marks);
        let mut output = String::new();
        loop {
            let line = self.lines.recv_timeout(DEADLINE).expect("the shell is running");
            if line == mark {
                return output;
            }
            output += &line;
            output.push('\n');
        }
    }

    /// Enters a line, and returns its output.
    fn run(&mut self, line: &str) -> String {
        self.enter(line);
        self.output()
    }

    /// Ends the input. Returns the last output and the exit code.
    fn exit(self) -> (String, Option<i32>) {
        let Shell { mut child, stdin, lines, .. } = self;
        drop(stdin);
        let code = wait_for("a shell that ends", || child.try_wait().expect("a child")).code();
        (lines.iter().collect::<Vec<_>>().join("\n"), code)
    }
}

#[track_caller]
fn assert_contains(text: &str, words: &[&str]) {
    for word in words {
        assert!(text.contains(word), "'{word}' is not in: {text}");
    }
}

#[test]
fn transactions_in_shells_and_scripts() {
    let playground = Playground::new(&["--nodes", "1"]);
    transactions_are_isolated_and_conflict(&playground);
    pessimistic_transactions_wait_for_locks(&playground);
    a_deadlock_ends_one_transaction(&playground);
    an_interrupted_command_leaves_no_lock(&playground);
    a_second_interrupt_ends_a_command_at_once(&playground);
    after_a_failed_begin_a_script_does_not_write_raw_data(&playground);
    an_open_transaction_is_rolled_back_at_exit(&playground);
    a_script_is_one_transaction(&playground);
    a_script_with_a_conflict_fails_or_is_retried(&playground);
    old_versions_can_be_read(&playground);
    mvcc_prints_the_history_of_a_key(&playground);
    serializable_transactions_have_no_write_skew(&playground);
    assert_eq!(playground.stop(), Some(0));
}

fn transactions_are_isolated_and_conflict(playground: &Playground) {
    let mut a = Shell::start(playground);
    let mut b = Shell::start(playground);
    a.run("begin; put k old; put other 1; commit");
    a.run("begin");
    b.run("begin");
    assert_eq!(b.run("put k new; get k"), "new\n", "reads its own write");
    assert_eq!(a.run("get k"), "old\n", "an uncommitted write is invisible");
    assert_contains(&b.run("commit"), &["committed 1 key at 20"]);
    assert_eq!(a.run("get k; scan k l"), "old\nk\told\n", "a later commit is invisible, too");
    assert_eq!(a.run("rscan; mget other k"), "other\t1\nk\told\nother\t1\nk\told\n");
    a.run("put k mine");
    let conflict = a.run("commit");
    assert_contains(&conflict, &["write conflict on the key 'k'", "committed at 20", "read again"]);
    assert_contains(&a.run("commit"), &["no transaction is open"]);

    assert_contains(&a.run("get k"), &["not found"]);
    assert_eq!(a.run("get k --at now"), "new\n");
    a.run("put k raw");
    assert_eq!(a.run("get k; get k --at now"), "raw\nnew\n", "raw data is separate");
    let read_only = b.run("begin --read-only; get k; put k 1");
    assert_contains(&read_only, &["reading as of 20", "new", "read-only"]);
    assert_eq!(b.run("rollback; get k"), "raw\n");
    assert_eq!((a.exit().1, b.exit().1), (Some(0), Some(0)));

    let script = "begin\ninsert k 1\ncommit\n";
    playground.feed_args(&["shell"], script.as_bytes()).ends(6).says("the key 'k' already exists");
}

fn pessimistic_transactions_wait_for_locks(playground: &Playground) {
    let mut a = Shell::start(playground);
    let mut b = Shell::start(playground);
    a.run("begin; put seats 1; commit");
    b.run("begin --pessimistic");
    a.run("begin --pessimistic");
    assert_eq!(a.run("lock seats"), "seats\t1\n");
    playground
        .run_args(&["txn", "--pessimistic", "--timeout=3s", "lock seats"])
        .ends(5)
        .says("'seats' is locked by the transaction")
        .says("line 1 failed");
    let held = playground.json(&["mvcc", "seats"]);
    assert_eq!(
        (&held[0]["what"], &held[0]["is_expired"]),
        (&"locked: pessimistic".into(), &false.into())
    );

    b.enter("lock seats");
    assert_eq!(b.lines.try_recv(), Err(std::sync::mpsc::TryRecvError::Empty), "it waits");
    a.run("put seats 0; commit");
    let output = b.output();
    assert_eq!(output, "seats\t0\n");
    assert_eq!(b.run("get seats"), "0\n", "the value that it has locked");
    b.run("rollback");

    a.run("begin --pessimistic; get seats");
    b.run("begin --pessimistic; get seats; put seats 50; commit");
    assert_contains(&a.run("put seats 1"), &["write conflict on the key 'seats'"]);
    a.run("commit");
    assert_eq!(a.run("get seats --at now"), "50\n");
}

fn a_deadlock_ends_one_transaction(playground: &Playground) {
    let mut a = Shell::start(playground);
    let mut b = Shell::start(playground);
    a.run("begin --pessimistic; put left a");
    b.run("begin --pessimistic; put right b");
    a.enter("put right a");
    b.enter("put left b");
    let output_a = a.output();
    let output_b = b.output();
    let (mut failed, output, mut other) = match output_a.is_empty() {
        true => (b, output_b, a),
        false => (a, output_a, b),
    };
    assert_contains(&output, &["deadlock", "waits for this one"]);
    assert_contains(&other.run("commit"), &["committed 2 keys"]);
    // Its further writes must not go to raw data.
    assert_contains(
        &failed.run("put left raw"),
        &["the transaction has failed", "`rollback` ends it"],
    );
    assert_eq!(failed.run("rollback"), "");
    assert_contains(&failed.run("get left"), &["not found"]);
}

fn is_locked(playground: &Playground, key: &str) -> bool {
    playground.run_args(&["mvcc", key, "-o", "json"]).stdout.contains("locked: pessimistic")
}

/// Starts a command that locks the key `own` and then waits for a lock of `wanted`.
fn start_waiting_for_a_lock(playground: &Playground) -> Child {
    let mut command = playground.command();
    command.args(["txn", "--pessimistic", "--timeout", "10m", "put own 2", "put wanted 2"]);
    command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    let waiting = command.spawn().expect("the binary starts");
    let locked = || is_locked(playground, "own").then_some(());
    wait_for("a transaction that holds a lock", locked);
    waiting
}

/// Ctrl-C ends a command that holds one lock and waits for another.
fn an_interrupted_command_leaves_no_lock(playground: &Playground) {
    let mut holder = Shell::start(playground);
    holder.run("begin --pessimistic; put wanted 1");
    let mut waiting = start_waiting_for_a_lock(playground);
    kill(pid_of(&waiting), Signal::SIGINT).expect("it is running");
    let status = wait_for("a command that ends", || waiting.try_wait().expect("a child"));
    assert_eq!(status.code(), Some(130));
    holder.run("rollback");
    assert!(!is_locked(playground, "own") && !is_locked(playground, "wanted"));
}

/// The stores do not answer, so the first Ctrl-C waits for the rollback until --timeout.
fn a_second_interrupt_ends_a_command_at_once(playground: &Playground) {
    let mut holder = Shell::start(playground);
    holder.run("begin --pessimistic; put wanted 1");
    let mut waiting = start_waiting_for_a_lock(playground);
    playground.signal_stores(Signal::SIGSTOP);
    let status = wait_for("a command that ends", || {
        kill(pid_of(&waiting), Signal::SIGINT).expect("it is running");
        waiting.try_wait().expect("a child")
    });
    playground.signal_stores(Signal::SIGCONT);
    assert_eq!(status.code(), Some(130));
    holder.run("rollback");
}

fn after_a_failed_begin_a_script_does_not_write_raw_data(playground: &Playground) {
    let script = "begin --at tomorrow\nput astray 1\ncommit\nput raw 1\n";
    playground
        .feed_args(&["shell"], script.as_bytes())
        .ends(0)
        .says("not a time")
        .says("was not started");
    assert_eq!(playground.run_args(&["get", "astray"]).code, 3);
    assert_eq!(playground.ok(&["get", "raw"]), "1\n");
}

fn an_open_transaction_is_rolled_back_at_exit(playground: &Playground) {
    let mut shell = Shell::start(playground);
    shell.run("begin --pessimistic; put open 1");
    let (output, code) = shell.exit();
    assert_eq!(code, Some(0), "{output}");
    assert_contains(&output, &["was not committed", "rolled back 1 key"]);
    // The lock is released, and nothing was written.
    let args = ["txn", "--pessimistic", "insert open 2", "get open"];
    assert_eq!(playground.ok(&args), "open\t2\n");
}

fn a_script_is_one_transaction(playground: &Playground) {
    let script = "# stock\nput s/a 1; put s/b 'two words'\nscan --prefix s/\nget none\ndel s/a\n";
    let output = playground.feed_args(&["txn", "-o", "json"], script.as_bytes());
    let read: serde_json::Value =
        serde_json::from_str(&output.ends(0).stdout).expect("one document");
    let pair = |key: &str, value: &str| serde_json::json!({ "key": key, "value": value });
    assert_eq!(read, serde_json::json!([pair("s/a", "1"), pair("s/b", "two words")]));

    let file = playground.dir.join("script");
    std::fs::write(&file, "put s/c 3\ninsert s/b again\nget s/c\n").expect("a file");
    let file = file.to_str().expect("UTF-8");
    playground.run_args(&["txn", "-f", file]).is(6, "");
    playground
        .run_args(&["txn", "put s/c 3", "append s/b x"])
        .ends(2)
        .says("line 2")
        .says("append");
    assert_eq!(playground.ok(&["scan", "--prefix", "s/", "--at", "now"]), "s/b\ttwo words\n");
}

/// The script reads a value from a named pipe. When the test has opened the pipe for writing, the
/// transaction has started, and a conflicting transaction can run. For the retry, a regular file
/// replaces the pipe.
fn a_script_with_a_conflict_fails_or_is_retried(playground: &Playground) {
    let pipe = playground.dir.join("value");
    assert!(Command::new("mkfifo").arg(&pipe).status().expect("coreutils").success());
    let put = format!("put race --file {}", pipe.display());
    let run = |args: &[&str], meanwhile: &dyn Fn()| {
        std::thread::scope(|scope| {
            let args = [&["txn"], args, &["get race", &put]].concat();
            let script = scope.spawn(move || playground.run_args(&args));
            let mut end = std::fs::File::options().write(true).open(&pipe).expect("it is read");
            meanwhile();
            end.write_all(b"first").expect("it is read");
            drop(end);
            script.join().expect("it ends")
        })
    };
    let conflicting_write = || drop(playground.ok(&["txn", "put race other"]));
    run(&[], &conflicting_write).is(6, "").says("write conflict on the key 'race'").says("--retry");
    run(&["--retry", "--timeout=60s"], &|| {
        conflicting_write();
        let file = playground.dir.join("second");
        std::fs::write(&file, "second").expect("a file");
        std::fs::rename(&file, &pipe).expect("a file");
    })
    .is(0, "race\tother\n");
    assert_eq!(playground.ok(&["get", "race", "--at", "now"]), "second\n");
}

/// Runs an operation as a transaction. Returns its commit timestamp as a number and as a time.
fn committed(playground: &Playground, operation: &str) -> (String, String) {
    let outcome = playground.run_args(&["txn", operation]);
    let words: Vec<&str> = outcome.ends(0).stderr.split_whitespace().collect();
    let at = words.iter().position(|word| *word == "at").expect("the output has the time");
    (words[at + 2].trim_matches(['(', ')']).to_owned(), words[at + 1].to_owned())
}

fn old_versions_can_be_read(playground: &Playground) {
    let first = committed(playground, "put past 1");
    let second = committed(playground, "put past 2");
    let read = |at: &str| playground.run_args(&["get", "past", "--at", at]);
    assert_eq!([&first.0, &second.0].map(|at| read(at).stdout), ["1\n", "2\n"]);
    assert_eq!([&first.1, &second.1].map(|at| read(at).stdout), ["1\n", "2\n"]);
    assert_eq!(playground.ok(&["scan", "past", "past0", "--at", &first.1]), "past\t1\n");
    assert_eq!(playground.ok(&["mget", "past", "--at", &first.0]), "past\t1\n");
    assert_eq!(playground.ok(&["txn", "--at", &first.0, "get past"]), "past\t1\n");
    let before = first.0.parse::<u64>().expect("a timestamp") - 1;
    assert_eq!(read(&before.to_string()).code, 3);
    assert_eq!(read("1ms ago").stdout, "2\n");
    read("2100-01-01T00:00:00Z").ends(2).says("future");
}

fn mvcc_prints_the_history_of_a_key(playground: &Playground) {
    let put = committed(playground, "put history old");
    committed(playground, "del history");
    for number in 0..12 {
        committed(playground, &format!("put history {number}"));
    }
    let shown = playground.ok(&["mvcc", "history"]);
    assert_eq!(shown.lines().count(), 10);
    assert!(
        shown.starts_with("put\t20") && shown.lines().next().is_some_and(|l| l.contains("\t11\t"))
    );
    let all = playground.ok(&["mvcc", "history", "--all"]);
    let lines: Vec<&str> = all.lines().collect();
    assert_eq!(lines.len(), 14);
    assert!(lines[12].starts_with("delete\t"), "{all}");
    assert!(lines[13].starts_with(&format!("put\t{}\t{}\t", put.1, put.0)), "{all}");
    assert_eq!(playground.run_args(&["mvcc", "nobody"]).code, 3);
}

/// Locks expire 20 seconds after the last heartbeat of their client. Then the next access removes
/// them.
#[test]
fn the_locks_of_a_killed_shell_expire() {
    let playground = Playground::new(&["--nodes", "1"]);
    let mut killed = Shell::start(&playground);
    killed.run("begin --pessimistic; put k never");
    killed.child.kill().expect("it is running");
    killed.child.wait().expect("it has ended");
    assert_contains(
        &playground.ok(&["mvcc", "k"]),
        &["locked: pessimistic", "unless its owner renews it"],
    );
    let args = ["txn", "--pessimistic", "--timeout=60s", "insert k alive", "get k"];
    assert_eq!(playground.ok(&args), "k\talive\n");
    assert_eq!(playground.stop(), Some(0));
}

#[test]
fn a_shell_commits_no_part_of_a_transaction_after_an_error() {
    let dir = tempfile::tempdir().unwrap();
    let playground = Playground::start(dir.path(), &["--nodes", "1"]);
    let mut holder = Shell::start(&playground);
    let mut shell = Shell::start(&playground);
    holder.run("begin --pessimistic; lock to");
    let output = shell.run("begin --pessimistic --timeout 1s\nput from 0\nput to 1\ncommit");
    assert_contains(&output, &["rolled back after an error"]);
    assert_eq!(playground.ok(&["scan", "--at", "now"]), "");
    holder.run("rollback");

    shell.run("put taken 1 --txn");
    for (line, error) in [
        ("putt to 1", "was not run"),
        ("put to 'open", "missing closing"),
        ("put to --file /no/such/file", "/no/such/file"),
        ("put to 1 --ttl 5s", "does not expire"),
        ("insert taken 2", "already exists"),
        ("cas taken 0 2", "not swapped"),
        ("get missing; put to 1", "not found"),
        ("get from --at now", "as of its start"),
        ("begin", "is open"),
        ("expire from 1h", "cannot be used in a transaction"),
        ("del-range --all --yes", "cannot be used in a transaction"),
        ("load", "cannot be used in a transaction"),
        ("txn 'put to 1'", "cannot be used in a transaction"),
    ] {
        let script = format!("begin --pessimistic\nput from 0\n{line}\nput late 1\ncommit\n\n");
        let outcome = playground.feed("shell", script);
        let last = outcome.ends(6).stderr.rsplit("error: the transaction has failed").next();
        assert_contains(last.unwrap(), &["rolled back after an error", error]);
        playground.run("scan --txn").is(0, "taken\t1\n");
        playground.run("count").is(0, "0\n");
    }

    // The locks are released before the user ends the transaction.
    shell.run("begin --pessimistic; put from 0; putt to 1");
    wait_for("a released lock", || (!is_locked(&playground, "from")).then_some(()));
    assert_contains(&shell.run("rollback; lock from"), &["no transaction is open"]);
    assert_contains(&shell.run("begin\nget to\nput to 1\ncommit"), &["committed 1 key"]);
    assert!(shell.run("begin --read-only\ngett to\nget to").ends_with("\n1\n"));
}

#[test]
fn a_shell_writes_no_raw_data_after_a_skipped_begin() {
    let dir = tempfile::tempdir().unwrap();
    let playground = Playground::start(dir.path(), &["--nodes", "1"]);
    let mut shell = Shell::start(&playground);
    for line in ["commit; begin", "get missing; begin; put a 1", "begin; put a 'open"] {
        shell.run(&format!("{line}\nput astray 1\ncommit"));
    }
    shell.run("get missing; begin; commit\nput raw 1");
    assert_eq!(shell.run("scan"), "raw\t1\n");
    shell.exit();
    assert!(!dir.path().join("flotilla/history").exists(), "scripts have no history");
}

/// The deletion locks `a`, and then waits for `b`, which is in another region.
#[test]
fn an_interrupted_deletion_says_which_keys_are_uncertain() {
    let playground = Playground::new(&["--nodes=1"]);
    playground.run("config set merge_schedule_limit=0").ends(0);
    playground.run("mput a 1 b 2 --txn").ends(0);
    playground.run("region split --txn b").ends(0);
    let mut holder = Shell::start(&playground);
    holder.run("begin --pessimistic; lock b");
    let mut command = playground.command();
    command.args(["del-range", "a", "c", "--txn", "--yes", "--timeout=10m"]);
    let deletion = command.stderr(Stdio::piped()).spawn().expect("the binary starts");
    wait_for("a commit", || playground.run("mvcc a").stdout.contains("locked").then_some(()));
    kill(pid_of(&deletion), Signal::SIGINT).expect("it is running");
    let output = deletion.wait_with_output().expect("a child");
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(130), "{stderr}");
    assert_contains(&stderr, &["the next 2 keys may have been deleted too"]);
}

#[test]
fn a_shell_stays_with_its_cluster() {
    let dir = tempfile::tempdir().unwrap();
    let first = Playground::start(dir.path(), &["--nodes=1", "--tls"]);
    let mut shell = Shell::start_with(&first, &["--timeout=1m"]);
    shell.run("put kept 1");

    // Both register in one directory.
    let other = tempfile::tempdir().unwrap();
    std::os::unix::fs::symlink(dir.path().join("flotilla"), other.path().join("flotilla")).unwrap();
    let second = Playground::start(other.path(), &["--nodes=1"]);
    let store = first.report["processes"][0]["address"].as_str().unwrap();
    assert_contains(&shell.run("store ls"), &[store]);
    let refused = shell.run(&format!("del-range --all --yes -e {}", second.endpoints[0]));
    assert_contains(&refused, &["another shell"]);
    assert_contains(&shell.run(&format!("get kept -o csv -e {}", first.endpoints[0])), &["kept,1"]);
}

fn serializable_transactions_have_no_write_skew(playground: &Playground) {
    let mut a = Shell::start(playground);
    let mut b = Shell::start(playground);
    a.run("begin\nget drained/west\nput drained/east yes");
    b.run("begin\nget drained/east\nput drained/west yes");
    assert_contains(&a.run("commit"), &["committed 1 key"]);
    assert_contains(&b.run("commit"), &["write conflict on the key 'drained/"]);

    // A key that appears in a scanned range is a conflict too.
    b.run("begin --serializable\nscan --prefix drained/\nput drained/west yes");
    a.run("txn 'put drained/north yes'");
    assert_contains(&b.run("commit"), &["write conflict on the key 'drained/north'"]);
    a.run("txn 'del drained/north'");
    assert_eq!(a.run("scan --prefix drained/ --at now"), "drained/east\tyes\n");

    b.run("begin --snapshot-isolation\nget drained/north\nput drained/west yes");
    a.run("txn 'put drained/north yes'");
    assert_contains(&b.run("commit"), &["committed 1 key"]);
}

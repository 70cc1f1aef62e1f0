//! The shell in a real terminal: a tmux server of the test's own.

#![allow(clippy::print_stdout, reason = "the output belongs to the test")]

use std::process::Command;

use nix::sys::signal::{Signal, kill};

use crate::harness::machine::is_installed;
use crate::harness::{Cluster, Commands, Layout, binary, command, wait_for};

struct Terminal(Cluster);

impl Terminal {
    /// A shell at its first prompt. When it ends, the screen shows its exit code.
    async fn start() -> Option<Terminal> {
        Terminal::start_with(Layout { stores: 1, ..Layout::default() }).await
    }

    async fn start_with(layout: Layout<'_>) -> Option<Terminal> {
        if !is_installed("tmux") {
            return None;
        }
        let terminal = Terminal(Cluster::start_with(layout).await);
        let script = r#"trap : INT; "$0" -e "$1" -o plain --timeout 10m; echo "code $?"; read end"#;
        let binary = binary().display().to_string();
        let endpoint = &terminal.0.endpoints[0];
        terminal.tmux(&[
            "new-session",
            "-d",
            "-x80",
            "-y60",
            "sh",
            "-c",
            script,
            &binary,
            endpoint,
        ]);
        terminal.prompt_after("connected to cluster");
        Some(terminal)
    }

    fn tmux(&self, args: &[&str]) -> String {
        let dir = self.0.dir.path();
        let mut tmux = Command::new("tmux");
        let clean = command(dir);
        tmux.env_clear().envs(clean.get_envs().filter_map(|(name, value)| Some((name, value?))));
        tmux.args(["-u", "-f", "/dev/null", "-S"]).arg(dir.join("tmux")).current_dir(dir);
        let output = tmux.args(args).output().expect("tmux starts");
        assert!(output.status.success() || std::thread::panicking(), "{args:?}: {output:?}");
        String::from_utf8_lossy(&output.stdout).trim_end().to_owned()
    }

    /// Types all keys at once.
    fn send(&self, keys: &str) {
        self.tmux(&["send-keys", "-l", keys]);
    }

    /// A bracketed paste, then Enter.
    fn paste(&self, text: &str) {
        self.tmux(&["set-buffer", text, ";", "paste-buffer", "-p", ";", "send-keys", "Enter"]);
    }

    fn screen(&self) -> String {
        self.tmux(&["capture-pane", "-p"])
    }

    fn wait(&self, what: &str, is_shown: impl Fn(&str) -> bool) -> String {
        wait_for(what, || Some(self.screen()).filter(|screen| is_shown(screen)))
    }

    fn prompt_after(&self, text: &str) -> String {
        self.wait(text, |screen| screen.contains(text) && screen.ends_with('>'))
    }

    fn clear_with(&self, keys: &str) {
        self.send(keys);
        self.wait("only a prompt", |screen| screen.lines().count() == 1 && screen.ends_with('>'));
    }

    /// Reads a raw value, apart from the shell.
    fn value(&self, key: &str) -> String {
        self.0.run_args(&["get", key]).stdout.trim_end().to_owned()
    }
}

impl Drop for Terminal {
    fn drop(&mut self) {
        println!("{}", self.screen());
        self.tmux(&["kill-server"]);
    }
}

#[tokio::test]
async fn lines_that_are_typed_ahead_run_in_order() {
    let Some(terminal) = Terminal::start().await else { return };
    terminal.send("put a 1\rput b 2\rput c 3\rscan\r");
    terminal.prompt_after("c       3");
    // More than the buffers of the editor and of the terminal hold.
    let parts: Vec<String> = (0..150).map(|number| format!("é{number:030}")).collect();
    terminal.send(&format!("append log {}\rget end\r", parts.join("\rappend log ")));
    terminal.prompt_after("not found");
    assert_eq!(terminal.value("log"), parts.concat());
    terminal.send("del-range a b\ry\rdel-range b c\rn\rput c 4\rexit\r");
    terminal.wait("the end", |screen| screen.ends_with("code 0"));
    assert_eq!(["a", "b", "c"].map(|key| terminal.value(key)), ["", "2", "4"]);
}

#[tokio::test]
async fn pasted_lines_run_in_order() {
    let Some(terminal) = Terminal::start().await else { return };
    terminal.paste("put a 1\n\nnonsense\nappend\ta 2\n put secret 'x\ny'\nget end\n");
    terminal.prompt_after("not found");
    assert_eq!(["a", "secret"].map(|key| terminal.value(key)), ["12", "x\ny"]);
    terminal.paste("begin --typo\nput a raw\nbegin\nput a txn\ncommit\nget a --at now");
    terminal.prompt_after("\ntxn\n");
    terminal.paste("del-range --all\nput b 1");
    terminal.wait("a question", |screen| screen.replace('\n', "").ends_with("[y/N]"));
    terminal.send("n\r\x04");
    terminal.wait("the end", |screen| screen.ends_with("code 0"));
    assert_eq!(["a", "b"].map(|key| terminal.value(key)), ["12", "1"]);
    let history = std::fs::read_to_string(terminal.0.dir.path().join("flotilla/history")).unwrap();
    assert!(history.contains("\nnonsense\n") && !history.contains("secret"), "{history}");
}

#[tokio::test]
async fn help_is_short_and_the_screen_is_cleared() {
    let Some(terminal) = Terminal::start().await else { return };
    terminal.clear_with("clear\r");
    terminal.send("help\r");
    let help = terminal.prompt_after("help options");
    let listed = help.lines().skip(1).take_while(|line| !line.is_empty());
    let verbs = listed.map(|line| line.strip_prefix("  ")?.split(' ').next());
    let verbs: Vec<&str> = verbs.collect::<Option<_>>().expect("no line is wrapped");
    assert!(["get", "begin", "backup", "clear", "exit"].iter().all(|verb| verbs.contains(verb)));
    assert!(!verbs.contains(&"") && !help.contains("--timeout"));
    terminal.clear_with("\x0c");
    terminal.send("help put\r");
    assert!(!terminal.prompt_after("--ttl").contains("--timeout"));
    terminal.send("help options\r");
    terminal.prompt_after("--timeout");
    terminal.send("scheduler remove nobody\r");
    terminal.prompt_after("there are node-1");
}

#[tokio::test]
async fn tab_lists_the_choices() {
    let Some(terminal) = Terminal::start().await else { return };
    terminal.send("ex\t");
    terminal.wait("a list", |screen| {
        ["exit", "expire", "export"].iter().all(|verb| screen.contains(verb))
    });
    terminal.send("pi\t");
    terminal.wait("the only choice", |screen| screen.ends_with("> expire"));
}

#[tokio::test]
async fn ctrl_c_ends_the_request_and_the_waiting_lines_but_not_the_shell() {
    // A save shows its progress only if a scheduler answers.
    let layout = Layout { stores: 1, ..Layout::separate() };
    let Some(terminal) = Terminal::start_with(layout).await else { return };
    let store = terminal.0.stores[0].pid();
    kill(store, Signal::SIGSTOP).unwrap();
    for enter in [Terminal::send, Terminal::paste] {
        enter(&terminal, "echo waiting; get a\rput a waited\r");
        terminal.wait("a request", |screen| screen.lines().any(|line| line == "waiting"));
        terminal.send("\x03");
        terminal.prompt_after("error: interrupted");
        terminal.clear_with("\x0c");
    }
    terminal.send("backup save b\r");
    terminal.wait("a progress bar", |screen| screen.contains("raw data ") && screen.contains('%'));
    terminal.send("\x03");
    terminal.prompt_after("error: interrupted");
    kill(store, Signal::SIGCONT).unwrap();
    terminal.send("backup verify b\rput a cancelled\x03put b 1\rdel-range --all\r\x03");
    terminal
        .wait("a cancelled question", |screen| screen.matches("error: interrupted").count() == 2);
    terminal.prompt_after("no backup at b");
    assert_eq!(["a", "b"].map(|key| terminal.value(key)), ["", "1"]);
}

#[tokio::test]
async fn a_part_of_a_transaction_is_not_committed_after_a_mistake_or_ctrl_c() {
    let Some(terminal) = Terminal::start().await else { return };
    terminal.paste("begin --pessimistic\nget a\nput a 1\nputt b 1\ncommit");
    terminal.prompt_after("the transaction has failed");
    terminal.0.run("count --txn").is(0, "0\n");
    terminal.clear_with("\x0c");
    terminal.send("begin --pessimistic; put a 1\r");
    terminal.wait("a write", |screen| screen.ends_with("]*>"));
    let store = terminal.0.stores[0].pid();
    kill(store, Signal::SIGSTOP).unwrap();
    terminal.send("echo waiting; mput a 2 b 2\r");
    terminal.wait("a request", |screen| screen.lines().any(|line| line == "waiting"));
    terminal.send("\x03");
    terminal.prompt_after("error: interrupted");
    kill(store, Signal::SIGCONT).unwrap();
    terminal.send("commit\r");
    terminal.prompt_after("the transaction has failed");
}

#[tokio::test]
async fn top_fits_the_window_and_outlasts_its_node() {
    let Some(mut terminal) = Terminal::start().await else { return };
    terminal.send("top -o table -i 100ms\r");
    let is_frame = |screen: &str| {
        screen.lines().next().is_some_and(|first| first.contains("Z  regions "))
            && screen.lines().nth(2).is_some_and(|third| third.starts_with("store  "))
    };
    terminal.wait("all columns", |screen| is_frame(screen) && screen.contains("memory"));
    terminal.tmux(&["resize-window", "-x40", "-y6"]);
    terminal.wait("cut lines", |screen| is_frame(screen) && screen.contains('…'));
    terminal.tmux(&["resize-window", "-x100", "-y30"]);
    terminal.0.stores[0].kill();
    terminal.wait("a failure", |screen| screen.starts_with("no update"));
    terminal.0.stores[0].start();
    terminal.wait("an update", |screen| is_frame(screen) && screen.contains("keys read/s"));
    terminal.send("\x03");
    terminal.prompt_after("interrupted");
}

#[tokio::test]
async fn a_command_that_waits_shows_its_progress_and_removes_it() {
    let layout = Layout { stores: 1, ..Layout::separate() };
    let Some(terminal) = Terminal::start_with(layout).await else { return };
    terminal.0.run("mput a 1 b 2 --txn").ends(0);
    let store = terminal.0.stores[0].pid();
    for (line, status, result) in [
        ("get a --txn", "working", "1"),
        ("del-range --txn a c --yes", "0 keys deleted", "deleted 2 keys in one transaction"),
    ] {
        terminal.clear_with("\x0c");
        kill(store, Signal::SIGSTOP).unwrap();
        terminal.send(&format!("{line}\r"));
        terminal.wait(status, |screen| screen.ends_with(status));
        kill(store, Signal::SIGCONT).unwrap();
        let screen = terminal.prompt_after(&format!("\n{result}\n"));
        assert!(!screen.contains(status), "{screen}");
    }

    kill(store, Signal::SIGSTOP).unwrap();
    terminal.send("get a\r");
    terminal.wait("a status line", |screen| screen.ends_with("working"));
    terminal.send("\x03");
    let screen = terminal.prompt_after("error: interrupted");
    kill(store, Signal::SIGCONT).unwrap();
    assert!(!screen.contains("working"), "{screen}");
}

#[tokio::test]
async fn a_command_outside_of_the_shell_shows_its_progress_beside_a_pipe() {
    let layout = Layout { stores: 1, ..Layout::separate() };
    let Some(terminal) = Terminal::start_with(layout).await else { return };
    terminal.0.run("mput a 1 b 2").ends(0);
    let store = terminal.0.stores[0].pid();
    kill(store, Signal::SIGSTOP).unwrap();
    let script = r#"lines=$("$0" -e "$1" count --timeout 10m); echo "[$lines]"; read end"#;
    let binary = binary().display().to_string();
    terminal.tmux(&["new-window", "sh", "-c", script, &binary, &terminal.0.endpoints[0]]);
    terminal.wait("a status line", |screen| screen.ends_with("working"));
    kill(store, Signal::SIGCONT).unwrap();
    terminal.wait("only the result", |screen| screen == "[2]");
}

//! A command that runs until it is stopped, with its output in files.

use std::process::{Child, Command, Stdio};

use nix::sys::signal::{Signal, kill};
use tempfile::NamedTempFile;

use super::{Commands, Outcome, pid_of, wait_for};

/// The command is killed when this is dropped.
pub(crate) struct Background {
    child: Child,
    /// Its stdout and its stderr.
    output: [NamedTempFile; 2],
}

impl Background {
    pub(crate) fn start(servers: &impl Commands, args: &[&str]) -> Background {
        let mut command = servers.command();
        command.args(args);
        Background::spawn(command)
    }

    pub(crate) fn spawn(mut command: Command) -> Background {
        let output = [(); 2].map(|()| NamedTempFile::new().expect("a file"));
        let [stdout, stderr] = output.each_ref().map(|file| file.reopen().expect("a file"));
        command.stdin(Stdio::null()).stdout(stdout).stderr(stderr);
        Background { child: command.spawn().expect("the binary starts"), output }
    }

    pub(crate) fn read(&self) -> [String; 2] {
        self.output.each_ref().map(|file| std::fs::read_to_string(file).expect("UTF-8"))
    }

    /// Waits until stdout or stderr has `text` this often.
    #[track_caller]
    pub(crate) fn prints(&mut self, text: &str, times: usize) {
        wait_for(text, || {
            let has_ended = self.child.try_wait().expect("it is a child").is_some();
            let printed = self.read().concat();
            let is_found = printed.matches(text).count() >= times;
            assert!(is_found || !has_ended, "it has ended without {text:?}: {printed}");
            is_found.then_some(())
        });
    }

    pub(crate) fn stop(mut self, signal: Signal) -> Outcome {
        kill(pid_of(&self.child), signal).expect("it runs");
        let status = self.child.wait().expect("it ends");
        let [stdout, stderr] = self.read();
        Outcome { code: status.code().unwrap_or(-1), bytes: stdout.clone().into(), stdout, stderr }
    }
}

impl Drop for Background {
    #[expect(clippy::print_stdout, reason = "the output belongs to the failed test")]
    fn drop(&mut self) {
        let ending = self.child.try_wait();
        let _ = self.child.kill().and_then(|()| self.child.wait());
        if std::thread::panicking() {
            let printed =
                self.output.each_ref().map(|file| std::fs::read(file).unwrap_or_default());
            let printed = printed.concat();
            let end = String::from_utf8_lossy(&printed[printed.len().saturating_sub(4096)..]);
            println!("--- a command in the background, exit status {ending:?}\n{end}");
        }
    }
}

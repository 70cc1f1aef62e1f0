"""`flotilla --version` names the commit, and only another commit makes Cargo compile again."""

import os
import shutil
from unittest import TestCase

from harness import CHECKOUT, attempt, run, temporary_directory

# A crate that only prints what the binary's build script finds.
FILES = {
    "Cargo.toml": '[package]\nname = "probe"\nedition = "2024"\n[workspace]',
    "build.rs": 'mod commit; fn main() { println!("cargo:rustc-env=FOUND={}", commit::find(".".as_ref()).unwrap_or_default()) }',
    "src/main.rs": 'fn main() { println!(env!("FOUND")) }',
}


class Version(TestCase):
    def setUp(self):
        inherited = {name: value for name, value in os.environ.items() if not name.startswith(("GIT_", "FLOTILLA_"))}
        self.environment = {**inherited, "GIT_CONFIG_GLOBAL": os.devnull, "CARGO_TARGET_DIR": "target"}
        self.directory = temporary_directory() / "probe"
        (self.directory / "src").mkdir(parents=True)
        shutil.copy(CHECKOUT / "src/flotilla/commit.rs", self.directory)
        for name, text in FILES.items():
            (self.directory / name).write_text(text)

    def git(self, *args):
        author = ["-c", "user.name=Test", "-c", "user.email=test@flotilla.invalid"]
        return run("git", *author, *args, cwd=self.directory, env=self.environment)

    def commit(self):
        self.git("commit", "--allow-empty", "--message", "A commit")
        return self.git("rev-parse", "HEAD")[:12]

    def build(self):
        """Returns the commit that the program names, and whether it was compiled."""
        done = attempt("cargo", "run", "--offline", "--color=never", cwd=self.directory, env=self.environment)
        self.assertEqual(done.returncode, 0, done.stderr)
        return done.stdout.strip(), "Compiling" in done.stderr

    def test_the_binary_names_a_commit_of_the_checkout(self):
        if os.environ.get("FLOTILLA_COMMIT") or not (CHECKOUT / ".git").exists():
            self.skipTest("SKIPPED, it needs a binary that is built from a repository")
        printed = run(os.environ["FLOTILLA_BIN"], "--version")
        self.assertRegex(printed, r"^flotilla \d+\.\d+\.\d+\S* \([0-9a-f]{12,}\)$")
        # HEAD may have moved since the build.
        self.assertEqual(run("git", "cat-file", "-t", printed.split()[2].strip("()"), cwd=CHECKOUT), "commit")

    def test_only_another_commit_is_compiled(self):
        self.git("init")
        self.git("add", ".")
        first = self.commit()
        self.assertEqual(self.build(), (first, True))
        self.git("add", "Cargo.lock")
        self.git("status")
        self.git("branch", "other")
        self.assertEqual(self.build(), (first, False))
        self.git("pack-refs", "--all")
        self.build()
        self.assertEqual(self.build(), (first, False))
        self.assertEqual((self.commit(), True), self.build())
        self.git("checkout", "--detach", first)
        self.assertEqual(self.build(), (first, True))

        self.git("worktree", "add", "../worktree")
        self.directory = self.directory.parent / "worktree"
        self.assertEqual(self.build(), (first, True))
        self.assertEqual((self.commit(), True), self.build())

    def test_an_archive_inside_another_repository_names_only_a_given_commit(self):
        self.git("init", "..")
        self.commit()
        self.assertEqual(self.build(), ("", True))
        self.assertEqual(self.build(), ("", False))
        self.environment["FLOTILLA_COMMIT"] = "0123abc"
        self.assertEqual(self.build(), ("0123abc", True))

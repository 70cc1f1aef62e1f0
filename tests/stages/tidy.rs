//! Rules of style that the compiler and clippy do not check.
//!
//! Every source file starts with a header, has at most [`FILE_LINES_MAX`] lines, a name that says
//! what it holds, comments of at most [`COMMENT_COLUMNS_MAX`] columns, one binding in each `let`,
//! and the field's words. The paths in comments, and the paths and links in the manual, lead
//! somewhere.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

/// The most lines a source file may have, tests included.
const FILE_LINES_MAX: usize = 600;

/// The widest comment, as wide as rustfmt lets the code be.
const COMMENT_COLUMNS_MAX: usize = 100;

/// Metaphors that once stood where the field has a term; in names, comments, messages and the
/// manual.
const BANNED_WORDS: &[&str] = &[
    "ailing",
    "birth",
    "births",
    "brain",
    "brains",
    "bury",
    "crowd",
    "crowds",
    "dice",
    "doom",
    "doomed",
    "farewell",
    "farewells",
    "grave",
    "graves",
    "lane",
    "lanes",
    "parcel",
    "parcels",
    "porch",
    "rouse",
    "sleeper",
    "sleepers",
    "stranger",
    "strangers",
    "vouch",
];

/// Names that say nothing about what is inside.
const EMPTY_NAMES: &[&str] = &["util", "utils", "common", "helper", "helpers", "misc"];

/// A word that begins with one of these folders is a path.
const ROOT_FOLDERS: &[&str] =
    &["docs", "examples", "packaging", "proto", "scheduler", "scripts", "src", "tests"];

/// A word that ends with one of these extensions names a source file.
const SOURCE_EXTENSIONS: &[&str] = &["cc", "js", "md", "proto", "py", "rs"];

pub(crate) fn workspace() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap().to_path_buf()
}

/// Returns all files and folders under `dir`, except hidden ones and the output of builds.
fn entries(dir: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        let name = path.file_name().unwrap().to_string_lossy().into_owned();
        if name == "target" || name.starts_with('.') {
            continue;
        }
        if path.is_dir() {
            found.extend(entries(&path));
        }
        found.push(path);
    }
    found
}

fn has_extension(path: &Path, extensions: &[&str]) -> bool {
    path.extension().is_some_and(|own| extensions.iter().any(|extension| own == *extension))
}

pub(crate) fn sources() -> Vec<PathBuf> {
    let mut found = entries(&workspace());
    found.retain(|path| has_extension(path, &["rs"]));
    assert!(
        found.len() > 50,
        "the walk found only {} files: it looks in the wrong place",
        found.len()
    );
    found.sort();
    found
}

/// The banned words of a line. Names are taken apart: `LanePool` and `lane_pool` both hold `lane`.
fn banned_words(line: &str) -> Vec<&'static str> {
    let mut words = BTreeSet::new();
    for name in line.split(|sign: char| !sign.is_alphabetic()) {
        words.insert(name.to_lowercase());
        let capitals =
            name.char_indices().filter(|(_, sign)| sign.is_uppercase()).map(|(at, _)| at);
        let ends: Vec<usize> = capitals.chain([name.len()]).collect();
        words.extend(ends.windows(2).map(|part| name[part[0]..part[1]].to_lowercase()));
    }
    BANNED_WORDS.iter().copied().filter(|word| words.contains(*word)).collect()
}

/// Whether a line builds a tuple only to take it apart again.
fn packs_bindings(code: &str) -> bool {
    let Some((names, values)) = code.split_once(") = (") else { return false };
    let mut depth = 1;
    let end_of_tuple = values.find(|sign| {
        depth += i32::from(sign == '(') - i32::from(sign == ')');
        depth == 0
    });
    names.starts_with("let (") && end_of_tuple.is_some_and(|end| &values[end..] == ");")
}

#[test]
fn packed_bindings_are_found() {
    assert!(packs_bindings("let (a, mut b) = (first(), 0);"));
    assert!(!packs_bindings("let (a, b) = (0..9).partition(is_even);"));
    assert!(!packs_bindings("let (Some(a), Some(b)) = (first, second) else { return };"));
}

/// What is wrong with one source file.
fn complaints(path: &Path, text: &str) -> Vec<String> {
    let mut found = Vec::new();
    let lines = text.lines().count();
    if lines > FILE_LINES_MAX {
        found.push(format!("{lines} lines; the limit is {FILE_LINES_MAX}: split by role or verb"));
    }
    if !text.starts_with("//!") {
        found.push("no module header: begin with `//!` and say what the file is for".to_owned());
    }
    let stem = path.file_stem().map(|s| s.to_string_lossy().into_owned()).unwrap_or_default();
    if EMPTY_NAMES.contains(&stem.as_str()) {
        found.push(format!("the name `{stem}` says nothing"));
    }
    for (at, line) in text.lines().enumerate() {
        let code = line.trim_start();
        // This file lists the words.
        if stem != "tidy" {
            let words = banned_words(line);
            found.extend(words.iter().map(|word| format!("line {}: the word `{word}`", at + 1)));
        }
        if code.starts_with("//") {
            if line.chars().count() > COMMENT_COLUMNS_MAX {
                found.push(format!("line {}: a comment of more than 100 columns", at + 1));
            }
            continue;
        }
        // In two halves, so that these lines do not accuse themselves.
        if ["todo", "unimplemented"].iter().any(|name| code.contains(&format!("{name}!("))) {
            found.push(format!("line {}: unfinished code", at + 1));
        }
        if packs_bindings(code) {
            found.push(format!("line {}: give each binding a line of its own", at + 1));
        }
        if code.starts_with(&["#[", "ignore"].concat()) {
            found.push(format!("line {}: a test that does not run", at + 1));
        }
    }
    found
}

#[test]
fn sources_are_small_named_and_headed() {
    let root = workspace();
    let mut all = Vec::new();
    for path in sources() {
        let text = fs::read_to_string(&path).unwrap();
        let shown = path.strip_prefix(&root).unwrap().display().to_string();
        all.extend(complaints(&path, &text).into_iter().map(|c| format!("{shown}: {c}")));
    }
    assert!(all.is_empty(), "\n{}", all.join("\n"));
}

/// The simulator runs the rest of the client, in virtual time.
#[test]
fn only_the_grpc_of_the_client_uses_the_timers_and_tasks_of_tokio() {
    let client = workspace().join("src/client/src");
    let is_simulated = |path: &PathBuf| {
        path.starts_with(&client)
            && !path.starts_with(client.join("grpc"))
            && !path.ends_with("test_server.rs")
    };
    let simulated = Vec::from_iter(sources().into_iter().filter(is_simulated));
    assert!(!simulated.is_empty());
    for path in simulated {
        let text = fs::read_to_string(&path).unwrap();
        for code in text.lines().filter(|line| !line.trim_start().starts_with("//")) {
            let uses = |name| code.contains(&format!("tokio::{name}"));
            let found = ["time", "spawn", "task", "runtime"].into_iter().any(uses);
            assert!(!found, "{}: use the `Transport` in place of {code}", path.display());
        }
    }
}

#[test]
fn the_check_itself_finds_planted_faults() {
    let long = "//! header\n".to_owned() + &"x\n".repeat(FILE_LINES_MAX);
    assert_eq!(complaints(Path::new("log.rs"), &long).len(), 1);
    assert_eq!(complaints(Path::new("log.rs"), "fn main() {}\n").len(), 1);
    assert_eq!(complaints(Path::new("util.rs"), "//! header\n").len(), 1);
    let unfinished = format!("//! header\nfn f() {{ {}() }}\n", "todo!");
    assert_eq!(complaints(Path::new("log.rs"), &unfinished).len(), 1);
    assert_eq!(complaints(Path::new("log.rs"), "//! header\n"), Vec::<String>::new());
}

#[test]
fn banned_words_are_found_in_names() {
    assert_eq!(banned_words("let pool = LanePool::new(dice);"), ["dice", "lane"]);
    assert_eq!(banned_words("heartbeat_ticks, planes, SchedulerNode"), Vec::<&str>::new());
}

fn in_backquotes(text: &str) -> impl Iterator<Item = &str> {
    text.split('`').skip(1).step_by(2)
}

/// Patterns such as `read_*` and placeholders such as `restore/NAME` name no single file.
fn is_literal(path: &str) -> bool {
    let is_placeholder = |part: &str| part.len() > 1 && part.chars().all(char::is_uppercase);
    path.chars().all(|sign| sign.is_ascii_alphanumeric() || "/._-".contains(sign))
        && !path.split(['/', '-']).any(is_placeholder)
}

fn begins_at_the_root(path: &str) -> bool {
    path.split_once('/').is_some_and(|(first, _)| ROOT_FOLDERS.contains(&first))
}

/// Returns the paths that the comments of `file` name and that are not among `entries`.
///
/// A path counts from the root of the workspace, or is the end of a path in the file's own crate.
/// Rust's comments put paths in backquotes; the comments of other files need not.
fn dead_paths<'a>(file: &Path, text: &'a str, entries: &BTreeSet<PathBuf>) -> Vec<&'a str> {
    let is_crate = |folder: &&Path| entries.contains(&folder.join("Cargo.toml"));
    let own_crate = file.ancestors().find(is_crate).unwrap_or(Path::new(""));
    let own_entries: Vec<_> = entries.iter().filter(|entry| entry.starts_with(own_crate)).collect();
    let is_in_crate = |path: &str| own_entries.iter().any(|entry| entry.ends_with(path));
    let mut paths = Vec::new();
    for line in text.lines().map(str::trim_start) {
        if !has_extension(file, &["rs"]) {
            if ["#", "//", "\"\"\""].iter().any(|start| line.starts_with(start)) {
                let words = line.split([' ', '`', '"', '(', ')', ',', ';', ':']);
                let words = words.map(|word| word.trim_end_matches('.'));
                paths.extend(words.filter(|word| begins_at_the_root(word)));
            }
        } else if line.starts_with("//") {
            paths.extend(in_backquotes(line).filter(|word| {
                let first = word.split_once('/').map_or("", |(first, _)| first);
                begins_at_the_root(word)
                    || has_extension(Path::new(word), SOURCE_EXTENSIONS)
                    || (!first.is_empty() && is_in_crate(first))
            }));
        }
    }
    paths.retain(|path| {
        is_literal(path) && !entries.contains(Path::new(path)) && !is_in_crate(path)
    });
    paths
}

#[test]
fn comments_name_files_that_exist() {
    let root = workspace();
    let relative = |path: PathBuf| path.strip_prefix(&root).unwrap().to_path_buf();
    let entries: BTreeSet<_> = entries(&root).into_iter().map(relative).collect();
    let mut faults = Vec::new();
    for file in entries.iter().filter(|entry| root.join(entry).is_file()) {
        // The manual has a test of its own, and this file names missing paths on purpose.
        if has_extension(file, &["md", "patch"]) || file.ends_with("tidy.rs") {
            continue;
        }
        let bytes = fs::read(root.join(file)).unwrap();
        let text = String::from_utf8_lossy(&bytes);
        let dead = dead_paths(file, &text, &entries);
        faults.extend(dead.iter().map(|path| format!("{}: no {path}", file.display())));
    }
    assert!(faults.is_empty(), "\n{}", faults.join("\n"));
}

#[test]
fn dead_paths_are_found_in_comments() {
    let entries = ["docs/a.md", "one/Cargo.toml", "one/src/log", "one/src/log/a.rs", "two/b.rs"];
    let entries = entries.into_iter().map(PathBuf::from).collect();
    let in_rust = |text| dead_paths(Path::new("one/src/lib.rs"), text, &entries);
    assert_eq!(in_rust("//! `docs/a.md`, `a.rs`, `log/a.rs`, `two/b.rs`, `log/*.rs`"), [""; 0]);
    assert_eq!(in_rust("/// `docs/b.md`, `b.rs`, `log/b`"), ["docs/b.md", "b.rs", "log/b"]);
    let in_script = dead_paths(Path::new("run"), "# See docs/a.md and docs/b.md.", &entries);
    assert_eq!(in_script, ["docs/b.md"]);
}

/// Returns the targets of the relative links of a page, each with its anchor or an empty one.
fn links<'a>(page: &Path, text: &'a str) -> Vec<(PathBuf, &'a str)> {
    let targets = text.split("](").skip(1).filter_map(|rest| rest.split(')').next());
    let targets = targets.filter(|target| !target.contains("://"));
    let resolve = |target: &'a str| match target.split_once('#').unwrap_or((target, "")) {
        ("", anchor) => (page.to_path_buf(), anchor),
        (path, anchor) => (page.with_file_name(path), anchor),
    };
    targets.map(resolve).collect()
}

/// Returns the anchors that GitHub gives to the headings of a page.
fn anchors(text: &str) -> Vec<String> {
    let lines = text.split("```").step_by(2).flat_map(str::lines);
    let headings = lines.filter_map(|line| line.strip_prefix('#'));
    let anchor = |heading: &str| {
        let words = heading.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
        words.replace(|sign: char| !sign.is_alphanumeric() && !"-_".contains(sign), "")
    };
    headings.map(anchor).collect()
}

#[test]
fn the_manual_is_indexed_and_names_what_exists() {
    let root = workspace();
    let readme = root.join("README.md");
    let mut pages = entries(&root.join("docs"));
    pages.retain(|page| has_extension(page, &["md"]));
    assert!(pages.len() > 10, "the manual is somewhere else");
    let index = fs::read_to_string(&readme).unwrap();
    let index = links(&readme, index.split_once("## Manual").unwrap().1);
    let unlisted = pages.iter().filter(|page| !index.iter().any(|(target, _)| target == *page));
    let mut faults: Vec<_> =
        unlisted.map(|page| format!("{}: not in the index", page.display())).collect();
    let guides =
        ["README.md", "CHANGELOG.md", "CONTRIBUTING.md", "SECURITY.md"].map(|name| root.join(name));
    for page in pages.iter().chain(&guides) {
        let text = fs::read_to_string(page).unwrap();
        let mut report = |fault: String| faults.push(format!("{}: {fault}", page.display()));
        for path in in_backquotes(&text).filter(|path| begins_at_the_root(path)) {
            if is_literal(path) && !root.join(path).exists() {
                report(format!("no {path}"));
            }
        }
        for (target, anchor) in links(page, &text) {
            let headings = || anchors(&fs::read_to_string(&target).unwrap());
            if !target.exists() {
                report(format!("no {}", target.display()));
            } else if !anchor.is_empty() && !headings().iter().any(|known| known == anchor) {
                report(format!("no heading #{anchor} in {}", target.display()));
            }
        }
        for word in banned_words(&text) {
            report(format!("the word `{word}`"));
        }
    }
    assert!(faults.is_empty(), "\n{}", faults.join("\n"));
}

#[test]
fn nothing_can_fail_in_silence() {
    for name in ["Makefile", ".ci/run", "scripts/deps"] {
        let text = fs::read_to_string(workspace().join(name)).unwrap();
        assert!(!text.contains(&["|| ", "true"].concat()), "{name} hides a failure");
    }
}

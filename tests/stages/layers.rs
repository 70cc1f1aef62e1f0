//! Layers: the files and subfolders of a folder do not import each other in a circle. Only the
//! folder's own `mod.rs` may be part of a circle, and such a circle stays small.
//!
//! The check reads `use` statements and paths that begin with `crate::`, `super::` or `self::`, and
//! follows re-exports to the file that defines the name. Tests and method calls do not count.
//!
//! A type of a folder's `mod.rs` may have its methods in the files of that folder, each beside the
//! state that they use. Such a file is a part of the type's definition, so its import of the type
//! does not count. All its other imports do.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

/// The most files that may import each other in a circle.
const CIRCLE_FILES_MAX: usize = 5;

type ModulePath = Vec<String>;
type Graph = BTreeMap<String, BTreeSet<String>>;

#[derive(Default)]
struct Module {
    /// Path below `src/`, with `/`.
    file: String,
    defined: BTreeSet<String>,
    /// Imported or re-exported name, and the absolute path that it stands for.
    imported: BTreeMap<String, ModulePath>,
    /// Absolute paths of this crate that the module names.
    named: Vec<ModulePath>,
}

/// A source file without unit tests, comments and the contents of strings.
fn code_of(text: &str) -> String {
    let mut code = String::new();
    let mut lines = text.lines();
    while let Some(line) = lines.next() {
        if line.starts_with("#[cfg(test)]") {
            // `mod tests;` is one line; a module with a body ends the file.
            if lines.next().is_some_and(|item| item.ends_with('{')) {
                break;
            }
            continue;
        }
        let line = line.split("//").next().unwrap_or_default();
        for (at, part) in line.split('"').enumerate() {
            if at % 2 == 0 {
                code.push_str(part);
            }
        }
        code.push('\n');
    }
    code
}

/// Expands `a::{b, c::{d, e as f}}` to pairs of a path and the name that it gets.
fn expand(tree: &str, prefix: &[String], found: &mut Vec<(ModulePath, String)>) {
    let tree = tree.trim();
    if let Some(open) = tree.find('{') {
        let mut base = prefix.to_vec();
        base.extend(segments(&tree[..open]));
        let mut depth = 0;
        let mut start = open + 1;
        for (at, sign) in tree.char_indices().skip_while(|(at, _)| *at <= open) {
            match sign {
                '{' => depth += 1,
                '}' if depth > 0 => depth -= 1,
                ',' | '}' if depth == 0 => {
                    expand(&tree[start..at], &base, found);
                    start = at + 1;
                }
                _ => {}
            }
        }
        return;
    }
    if tree.is_empty() {
        // After the last comma of a list.
        return;
    }
    let (path, alias) = tree.split_once(" as ").unwrap_or((tree, ""));
    let mut full = prefix.to_vec();
    // Inside braces, `self` names what stands before them.
    let named = segments(path).into_iter().filter(|part| part != "self" || prefix.is_empty());
    full.extend(named);
    if let Some(last) = full.last().cloned() {
        let name = if alias.is_empty() { last } else { alias.trim().to_owned() };
        found.push((full, name));
    }
}

fn segments(path: &str) -> Vec<String> {
    path.split("::").map(str::trim).filter(|part| !part.is_empty()).map(str::to_owned).collect()
}

/// The absolute path in this crate, or nothing if it leads to another crate.
fn absolute(path: &[String], module: &[String], siblings: &BTreeSet<String>) -> Option<ModulePath> {
    let mut base = module.to_vec();
    let mut rest = path;
    match path.first()?.as_str() {
        "crate" => {
            base.clear();
            rest = &path[1..];
        }
        "self" => rest = &path[1..],
        "super" => {
            while rest.first().is_some_and(|segment| segment == "super") {
                base.pop();
                rest = &rest[1..];
            }
        }
        first if siblings.contains(first) => {}
        _ => return None,
    }
    base.extend(rest.iter().cloned());
    Some(base)
}

fn defined_name(line: &str) -> Option<String> {
    let mut words =
        line.split(|sign: char| !(sign.is_alphanumeric() || sign == '_' || sign == '!'));
    let kinds =
        ["struct", "enum", "trait", "fn", "type", "const", "static", "union", "macro_rules!"];
    words.find(|word| kinds.contains(word))?;
    words.find(|word| !word.is_empty() && *word != "fn").map(str::to_owned)
}

fn module_path(file: &Path) -> ModulePath {
    let mut path: ModulePath =
        file.with_extension("").iter().map(|part| part.to_string_lossy().into_owned()).collect();
    if matches!(path.last().map(String::as_str), Some("mod" | "lib" | "main")) {
        path.pop();
    }
    path
}

fn source_files(folder: &Path, found: &mut Vec<PathBuf>) {
    for entry in fs::read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        let name = path.file_name().unwrap().to_string_lossy().into_owned();
        if path.is_dir() && name != "tests" {
            source_files(&path, found);
        } else if name.ends_with(".rs") && name != "tests.rs" {
            found.push(path);
        }
    }
}

fn modules(src: &Path) -> BTreeMap<ModulePath, Module> {
    let mut files = Vec::new();
    source_files(src, &mut files);
    let relative: Vec<_> = files.iter().map(|file| file.strip_prefix(src).unwrap()).collect();
    let paths: BTreeSet<ModulePath> = relative.iter().map(|file| module_path(file)).collect();
    let mut found = BTreeMap::new();
    for (file, relative) in files.iter().zip(&relative) {
        let path = module_path(relative);
        let children =
            paths.iter().filter(|child| child.len() == path.len() + 1 && child.starts_with(&path));
        let children: BTreeSet<String> =
            children.filter_map(|child| child.last().cloned()).collect();
        let code = code_of(&fs::read_to_string(file).unwrap());
        let mut module = read_module(&code, &path, &children);
        module.file = relative.to_string_lossy().into_owned();
        found.insert(path, module);
    }
    found
}

fn read_module(code: &str, own_path: &[String], children: &BTreeSet<String>) -> Module {
    let mut module = Module::default();
    for statement in code.split(';') {
        let Some(at) = statement.rfind("\nuse ").map(|at| at + 5).or_else(|| {
            let public = statement.rfind("\npub")?;
            let rest = &statement[public..];
            rest.find(" use ").filter(|at| !rest[..*at].contains('{')).map(|at| public + at + 5)
        }) else {
            continue;
        };
        let mut names = Vec::new();
        expand(&statement[at..], &[], &mut names);
        for (target, name) in names {
            if let Some(target) = absolute(&target, own_path, children) {
                module.named.push(target.clone());
                module.imported.insert(name, target);
            }
        }
    }
    for line in code.lines().filter(|line| !line.starts_with([' ', '}', '#'])) {
        module.defined.extend(defined_name(line));
    }
    // Paths in the code itself; those before a brace are `use` statements, which are read above.
    for start in ["crate::", "super::"] {
        for (at, _) in code.match_indices(start) {
            let inside = |sign: char| sign.is_alphanumeric() || sign == '_' || sign == ':';
            let path: String = code[at..].chars().take_while(|sign| inside(*sign)).collect();
            if !path.ends_with("::") {
                module.named.extend(absolute(&segments(&path), own_path, children));
            }
        }
    }
    let extends = |path: &[String]| {
        path.split_last().is_some_and(|(name, parent)| {
            own_path.split_last().is_some_and(|(_, own_parent)| own_parent == parent)
                && code.contains(&format!("\nimpl {name} {{"))
        })
    };
    module.named.retain(|path| !extends(path));
    module
}

/// The file that defines what `path` names.
fn resolve(all: &BTreeMap<ModulePath, Module>, path: &[String], depth: usize) -> Option<String> {
    let known = (0..=path.len()).rev().find(|end| all.contains_key(&path[..*end]))?;
    let module = &all[&path[..known]];
    let Some(name) = path.get(known) else { return Some(module.file.clone()) };
    if module.defined.contains(name) {
        return Some(module.file.clone());
    }
    let mut onward = module.imported.get(name)?.clone();
    onward.extend(path[known + 1..].iter().cloned());
    (depth > 0).then(|| resolve(all, &onward, depth - 1)).flatten()
}

fn imports(src: &Path) -> Graph {
    let all = modules(src);
    let mut graph = Graph::new();
    for module in all.values() {
        let targets = module.named.iter().filter_map(|path| resolve(&all, path, 8));
        let others = targets.filter(|target| *target != module.file).collect();
        graph.insert(module.file.clone(), others);
    }
    graph
}

fn reachable(graph: &Graph, from: &str) -> BTreeSet<String> {
    let mut seen = BTreeSet::new();
    let mut open = vec![from.to_owned()];
    while let Some(at) = open.pop() {
        for next in graph.get(&at).into_iter().flatten() {
            if seen.insert(next.clone()) {
                open.push(next.clone());
            }
        }
    }
    seen
}

/// Groups of two or more that all reach each other.
fn circles(graph: &Graph) -> BTreeSet<BTreeSet<String>> {
    let reach: BTreeMap<&str, BTreeSet<String>> =
        graph.keys().map(|from| (from.as_str(), reachable(graph, from))).collect();
    let circle = |from: &str| -> BTreeSet<String> {
        let both = reach[from]
            .iter()
            .filter(|to| reach.get(to.as_str()).is_some_and(|back| back.contains(from)));
        both.cloned().collect()
    };
    graph.keys().map(|from| circle(from)).filter(|found| found.len() > 1).collect()
}

/// The graph of what stands directly in `folder`: its files and subfolders. The folder's own
/// `mod.rs` is left out, and a file beside a folder of the same name belongs to that folder.
fn entries(graph: &Graph, folder: &str) -> Graph {
    let is_folder = |name: &str| graph.keys().any(|file| file.starts_with(name));
    let entry = |file: &str| -> Option<String> {
        let rest = file.strip_prefix(folder)?;
        let own = matches!(rest, "mod.rs" | "lib.rs" | "main.rs");
        let first = rest.split_inclusive('/').next().unwrap_or_default();
        let inside = first.replace(".rs", "/");
        let name = if is_folder(&format!("{folder}{inside}")) { inside } else { first.to_owned() };
        (!own).then_some(name)
    };
    let mut found = Graph::new();
    for (from, targets) in graph {
        let Some(from) = entry(from) else { continue };
        let targets = targets.iter().filter_map(|to| entry(to)).filter(|to| *to != from);
        found.entry(from.clone()).or_default().extend(targets);
    }
    found
}

fn complaints(src: &Path) -> Vec<String> {
    let graph = imports(src);
    let mut found = Vec::new();
    for circle in circles(&graph).iter().filter(|circle| circle.len() > CIRCLE_FILES_MAX) {
        found.push(format!("{} files import each other: {circle:?}", circle.len()));
    }
    let folders = graph.keys().flat_map(|file| file.match_indices('/').map(|(at, _)| &file[..=at]));
    for folder in BTreeSet::from_iter(folders.chain([""])) {
        for circle in circles(&entries(&graph, folder)) {
            found.push(format!("in `{folder}`, {circle:?} import each other"));
        }
    }
    found
}

#[test]
fn folders_do_not_import_each_other() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap();
    let parents = ["src", "src/support", "src/tools"].map(|parent| root.join(parent));
    let folders = parents.iter().flat_map(|parent| fs::read_dir(parent).unwrap());
    let crates = folders.map(|entry| entry.unwrap().path()).filter(|path| !parents.contains(path));
    let mut all = Vec::new();
    let sources = crates.chain([root.join("scheduler")]).map(|folder| folder.join("src"));
    for folder in sources.chain([root.join("tests/sim")]) {
        let found = complaints(&folder);
        all.extend(found.into_iter().map(|fault| format!("{}: {fault}", folder.display())));
    }
    assert!(all.is_empty(), "\n{}", all.join("\n"));
}

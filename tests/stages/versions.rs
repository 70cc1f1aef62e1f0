//! The versions and formats in `CHANGELOG.md` agree with the code.
//!
//! A format's number is an integer constant with the word `FORMAT` in its name. The constants are
//! read from the sources, so that a new one is noticed too, and none has to be public.

use std::collections::BTreeMap;
use std::fs;

use crate::tidy::{sources, workspace};

/// Each format's name in the manual, the folder of its constants, and a part of their names.
const FORMATS: &[(&str, &str, &str)] = &[
    ("backup", "src/tools/backup", "ARCHIVE_FORMAT"),
    ("boundaries", "proto", "FORMAT"),
    ("catalogue", "src/tools/backup", "CATALOGUE_FORMAT"),
    ("changes", "src/tools/backup", "CHANGES_FORMAT"),
    ("checkpoint", "src/tools/backup", "CHECKPOINT_FORMAT"),
    ("gateway", "src/etcd", "FORMAT"),
    ("log", "src/raftstore", "LOG_FORMAT"),
    ("piece", "src/tools/backup", "PIECE_FORMAT"),
    ("scheduler", "scheduler", "FORMAT"),
    ("snapshot", "src/raftstore", "FORMAT_VERSION"),
    ("transactions", "src/txn", "FORMAT"),
];

/// This version had several releases, which the changelog tells apart by their commits.
const REPEATED_VERSION: [u32; 3] = [0, 1, 0];

/// The highest number of each format, by its name.
type Formats = BTreeMap<String, u32>;

/// A section of the changelog that names a version.
struct Release {
    version: Vec<u32>,
    new_formats: Formats,
}

fn parse_version(text: &str) -> Vec<u32> {
    text.split('.').map(|number| number.parse().unwrap()).collect()
}

/// Parses a list such as `log 1, backup 1`.
fn parse_formats(list: &str) -> Formats {
    let formats = list.split(", ").filter_map(|format| format.split_once(' '));
    formats.map(|(name, number)| (name.to_owned(), number.parse().unwrap())).collect()
}

/// Returns the releases of the changelog, oldest first.
fn releases() -> Vec<Release> {
    let page = fs::read_to_string(workspace().join("CHANGELOG.md")).unwrap();
    let mut releases = Vec::new();
    for section in page.rsplit("\n## ") {
        if section.starts_with(|sign: char| sign.is_ascii_digit()) {
            let version = parse_version(section.split_whitespace().next().unwrap());
            let list = section.lines().find_map(|line| line.strip_prefix("New formats: "));
            let new_formats = parse_formats(list.unwrap_or_default().trim_end_matches('.'));
            releases.push(Release { version, new_formats });
        }
    }
    releases
}

/// Returns name and value if the line declares the number of a format.
fn format_constant(line: &str) -> Option<(&str, u32)> {
    let (_, declaration) = line.split_once("const ")?;
    let (name, rest) = declaration.split_once(':')?;
    let (_, value) = rest.split_once(" = ")?;
    let number = value.split(';').next()?.parse().ok()?;
    name.split('_').any(|word| word == "FORMAT").then_some((name, number))
}

fn formats_in_the_code() -> Formats {
    let root = workspace();
    let mut formats = Formats::new();
    for file in sources().iter().filter(|file| !file.starts_with(root.join("tests"))) {
        let text = fs::read_to_string(file).unwrap();
        for (constant, number) in text.lines().filter_map(format_constant) {
            let known = FORMATS.iter().find(|(_, folder, part)| {
                file.starts_with(root.join(folder)) && constant.contains(part)
            });
            let Some((name, ..)) = known else {
                panic!("{constant} in {} is a new format: add it to FORMATS", file.display());
            };
            let highest = formats.entry((*name).to_owned()).or_default();
            *highest = number.max(*highest);
        }
    }
    formats
}

#[test]
fn every_format_is_listed() {
    let mut documented = Formats::new();
    for release in releases() {
        documented.extend(release.new_formats);
    }
    assert_eq!(
        formats_in_the_code(),
        documented,
        "a format has changed: raise the version, and add a section to CHANGELOG.md"
    );
}

#[test]
fn every_section_has_a_new_version_and_the_newest_has_the_current_one() {
    let versions: Vec<_> = releases().into_iter().map(|release| release.version).collect();
    let first_unique = versions.iter().take_while(|version| **version == REPEATED_VERSION).count();
    assert!(
        versions[first_unique..].is_sorted_by(|earlier, later| earlier < later),
        "{versions:?}"
    );
    assert_eq!(versions.last(), Some(&parse_version(env!("CARGO_PKG_VERSION"))));
}

#[test]
fn the_kubernetes_manifests_name_the_current_version() {
    let file = workspace().join("packaging/kubernetes/kustomization.yaml");
    let tag = concat!("newTag: ", env!("CARGO_PKG_VERSION"), "\n");
    assert!(fs::read_to_string(file).unwrap().contains(tag), "the kustomization lacks {tag}");
}

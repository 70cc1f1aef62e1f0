//! Reads flags from etcd's three sources, by etcd's rules: a configuration file replaces the other
//! two, and a flag must not be both on the command line and in the environment.

use std::collections::BTreeMap;

use input::parse::suggestion;
use yaml_rust2::{Yaml, YamlLoader};

use super::known;

const VARIABLE_PREFIX: &str = "ETCD_";

/// A flag that was given.
#[derive(Clone, Debug)]
pub(super) struct Flag {
    /// It is `None` for a switch without a value.
    pub(super) value: Option<String>,
    /// `--data-dir`, `ETCD_DATA_DIR`, or the file and the key.
    pub(super) origin: String,
}

/// The flags of a process that stands in for etcd.
#[derive(Debug, Default)]
pub struct Flags {
    pub(super) given: BTreeMap<&'static str, Flag>,
    /// The variables and keys that etcd does not know either.
    pub(super) unknown: Vec<String>,
    /// The flags and variables that a configuration file has replaced.
    pub(super) replaced: Vec<String>,
}

impl Flags {
    /// Reads the arguments after the program's name, the environment, and the file that they name.
    pub fn read(arguments: &[String], variables: &[(String, String)]) -> Result<Flags, String> {
        let mut flags = Flags::default();
        flags.add_arguments(arguments)?;
        let conflict = flags.add_variables(variables);
        let Some(path) = flags.text("config-file")?.map(str::to_owned) else {
            return conflict.map_or(Ok(flags), Err);
        };
        flags.given.remove("config-file");
        let replaced = flags.given.into_values().map(|flag| flag.origin).collect();
        let mut flags = Flags { replaced, ..Flags::default() };
        flags.add_file(&path).map_err(|reason| format!("{path}: {reason}"))?;
        Ok(flags)
    }

    fn add_arguments(&mut self, arguments: &[String]) -> Result<(), String> {
        let mut words = arguments.iter().peekable();
        while let Some(word) = words.next() {
            let typed = without_dashes(word).ok_or_else(|| not_a_flag(word))?;
            let (typed, value) = match typed.split_once('=') {
                Some((name, value)) => (name, Some(value.to_owned())),
                None => (typed, words.next_if(|next| without_dashes(next).is_none()).cloned()),
            };
            let unknown = || format!("unknown flag --{typed}{}", suggestion(typed, known::all()));
            let name = known::find(typed).ok_or_else(unknown)?;
            self.given.insert(name, Flag { value, origin: format!("--{typed}") });
        }
        Ok(())
    }

    /// Returns the error for a variable that repeats a flag.
    fn add_variables(&mut self, variables: &[(String, String)]) -> Option<String> {
        let mut conflict = None;
        for (variable, value) in variables.iter().filter(|(_, value)| !value.is_empty()) {
            let Some(suffix) = variable.strip_prefix(VARIABLE_PREFIX) else { continue };
            let Some(name) = known::find(&suffix.to_ascii_lowercase().replace('_', "-")) else {
                self.unknown.push(variable.clone());
                continue;
            };
            if let Some(Flag { origin, .. }) = self.given.get(name) {
                conflict = Some(format!("{variable} and {origin} are both given: remove one"));
                continue;
            }
            self.given.insert(name, Flag { value: Some(value.clone()), origin: variable.clone() });
        }
        conflict
    }

    fn add_file(&mut self, path: &str) -> Result<(), String> {
        let text = std::fs::read_to_string(path).map_err(|error| error.to_string())?;
        let documents = YamlLoader::load_from_str(text.trim_start_matches('\u{feff}'));
        let documents = documents.map_err(|error| error.to_string())?;
        for (key, value) in entries(documents.first().unwrap_or(&Yaml::Null))? {
            let Some(side @ ("client" | "peer")) = key.strip_suffix("-transport-security") else {
                self.add_key(&key, value, format!("{path}: {key}"));
                continue;
            };
            for (inner, value) in entries(value).map_err(|reason| format!("{key}: {reason}"))? {
                let flag = match (side, inner.as_str()) {
                    (_, "allowed-cn" | "allowed-hostname") => format!("{side}-cert-{inner}"),
                    ("peer", _) | (_, "crl-file") => format!("{side}-{inner}"),
                    _ => inner.clone(),
                };
                self.add_key(&flag, value, format!("{path}: {key}.{inner}"));
            }
        }
        Ok(())
    }

    fn add_key(&mut self, flag: &str, value: &Yaml, origin: String) {
        let value = as_text(value);
        match known::find(flag) {
            Some(_) if value.is_empty() => {}
            Some(name) => drop(self.given.insert(name, Flag { value: Some(value), origin })),
            None => self.unknown.push(origin),
        }
    }

    /// Where a flag was given, or else how it is typed.
    pub(super) fn origin(&self, flag: &str) -> String {
        self.given.get(flag).map_or_else(|| format!("--{flag}"), |given| given.origin.clone())
    }

    pub(super) fn error(&self, flag: &str, reason: impl std::fmt::Display) -> String {
        format!("{}: {reason}", self.origin(flag))
    }

    /// An empty value counts as none.
    pub(super) fn text(&self, flag: &str) -> Result<Option<&str>, String> {
        let Some(given) = self.given.get(flag) else { return Ok(None) };
        let value = given.value.as_deref().ok_or_else(|| self.error(flag, "it needs a value"))?;
        Ok(Some(value).filter(|value| !value.is_empty()))
    }

    pub(super) fn list(&self, flag: &str) -> Result<Vec<&str>, String> {
        let items = self.text(flag)?.unwrap_or_default().split(',');
        Ok(items.map(str::trim).filter(|item| !item.is_empty()).collect())
    }

    pub(super) fn number(&self, flag: &str) -> Result<Option<i64>, String> {
        let Some(typed) = self.text(flag)? else { return Ok(None) };
        typed.parse().map(Some).map_err(|_| self.error(flag, format!("'{typed}' is not a number")))
    }

    pub(super) fn switch(&self, flag: &str) -> Result<Option<bool>, String> {
        let Some(given) = self.given.get(flag) else { return Ok(None) };
        match given.value.as_deref().unwrap_or("true") {
            typed if known::ON.contains(&typed) => Ok(Some(true)),
            typed if known::OFF.contains(&typed) => Ok(Some(false)),
            // The version of YAML that etcd reads has these too.
            "yes" | "on" => Ok(Some(true)),
            "no" | "off" => Ok(Some(false)),
            typed => Err(self.error(flag, format!("'{typed}' is not true or false"))),
        }
    }

    pub(super) fn is_on(&self, flag: &str) -> Result<bool, String> {
        Ok(self.switch(flag)?.unwrap_or(false))
    }
}

fn not_a_flag(word: &str) -> String {
    let advice = match word {
        "gateway" | "grpc-proxy" => {
            ", and Flotilla lacks this proxy: run it with etcd's own binary, which works in front \
             of Flotilla"
        }
        _ => "",
    };
    format!("'{word}' is not a flag{advice}")
}

/// Returns `None` for a word that is a value, such as a negative number.
fn without_dashes(word: &str) -> Option<&str> {
    let name = word.strip_prefix("--").or_else(|| word.strip_prefix('-'))?;
    name.starts_with(char::is_alphabetic).then_some(name)
}

fn entries(mapping: &Yaml) -> Result<Vec<(String, &Yaml)>, String> {
    match mapping {
        Yaml::Hash(entries) => {
            Ok(entries.iter().map(|(key, value)| (as_text(key), value)).collect())
        }
        Yaml::Null | Yaml::BadValue => Ok(Vec::new()),
        _ => Err("it must be YAML with lines such as `name: value`".to_owned()),
    }
}

/// Spells a value as on a command line.
fn as_text(value: &Yaml) -> String {
    match value {
        Yaml::String(text) | Yaml::Real(text) => text.clone(),
        Yaml::Integer(number) => number.to_string(),
        Yaml::Boolean(switch) => switch.to_string(),
        Yaml::Array(items) => Vec::from_iter(items.iter().map(as_text)).join(","),
        Yaml::Hash(entries) => entries.values().map(as_text).collect(),
        Yaml::Alias(_) | Yaml::Null | Yaml::BadValue => String::new(),
    }
}

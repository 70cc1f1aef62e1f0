//! Settings of the server processes.
//!
//! Each process has one table with the name, default and description of every setting. Flags,
//! environment variables, configuration file and `flotilla config default` are generated from it.
//! The setting `tick_ms` is `--tick-ms` as a flag and `FLOTILLA_TICK_MS` as an environment
//! variable. Flags override the environment, which overrides the file, which overrides the
//! defaults. An empty variable counts as unset. An unknown name is an error that suggests the most
//! similar one.
//!
//! The process and `flotilla config check` check the values with the same function, which gets them
//! from [`Given::parse`].

use std::collections::BTreeMap;
use std::path::PathBuf;

use clap::parser::ValueSource;
use clap::{Arg, ArgMatches, Command};
use serde::de::DeserializeOwned;
use toml::{Table, Value};

use crate::parse::{labels, set_variable, size, suggestion};

#[derive(Debug, thiserror::Error)]
pub enum SettingsError {
    #[error("{0}")]
    Invalid(String),
    #[error("{path}: {error}")]
    Io { path: String, error: std::io::Error },
}

#[derive(Debug)]
pub struct Setting {
    pub name: &'static str,
    /// The default as TOML; empty if there is none.
    pub default: &'static str,
    /// One line, without a period.
    pub description: &'static str,
}

/// The settings of one kind of server process.
pub trait SettingsTable {
    /// The verb that runs the process.
    const VERB: &'static str;
    const SETTINGS: &'static [Setting];
}

/// The settings given as flags, and the path of the configuration file.
#[derive(Clone, Debug)]
pub struct SettingsArgs<S> {
    file: Option<PathBuf>,
    flags: BTreeMap<&'static str, String>,
    table: std::marker::PhantomData<S>,
}

/// The settings of a process, and where those without their default value were given.
#[derive(Debug)]
pub struct Given {
    table: Table,
    /// `--tick-ms`, `FLOTILLA_TICK_MS`, or the file and line.
    origins: BTreeMap<&'static str, String>,
    /// The file and line of the settings that a variable overrides.
    overridden: BTreeMap<&'static str, String>,
}

impl Given {
    fn defaults<S: SettingsTable>() -> Given {
        Given {
            table: defaults(S::SETTINGS),
            origins: BTreeMap::new(),
            overridden: BTreeMap::new(),
        }
    }

    /// Defaults and the text of a configuration file.
    pub fn in_file<S: SettingsTable>(path: &str, text: &str) -> Result<Given, SettingsError> {
        let mut given = Given::defaults::<S>();
        given.add_file::<S>(path, text)?;
        Ok(given)
    }

    fn add_file<S: SettingsTable>(&mut self, path: &str, text: &str) -> Result<(), SettingsError> {
        let file = parse_file::<S>(text);
        let file = file.map_err(|error| SettingsError::Invalid(format!("{path}: {error}")))?;
        for (setting, value) in file {
            let origin = match line_of(text, setting.name) {
                Some(line) => format!("{path}: line {line}"),
                None => path.to_owned(),
            };
            self.set(setting, value, origin);
        }
        Ok(())
    }

    fn set(&mut self, setting: &'static Setting, value: Value, origin: String) {
        // A setting without a default is unset if it is empty.
        if setting.default.is_empty() && value.as_str() == Some("") {
            self.table.remove(setting.name);
        } else {
            self.table.insert(setting.name.to_owned(), value);
        }
        let is_variable = origin == variable(setting.name);
        match self.origins.insert(setting.name, origin) {
            Some(earlier) if is_variable => self.overridden.insert(setting.name, earlier),
            _ => self.overridden.remove(setting.name),
        };
    }

    /// Parses and checks the values. An error of `parse` names a setting in backticks; where it was
    /// given is added.
    pub fn parse<T>(
        self,
        parse: impl FnOnce(Table) -> Result<T, String>,
    ) -> Result<T, SettingsError> {
        parse(self.table).map_err(|error| {
            let mut named = error.split('`').skip(1).step_by(2);
            let overridden = named.clone().find_map(|name| self.overridden.get_key_value(name));
            let hint = overridden.map_or(String::new(), |(name, place)| {
                format!("; {} in the environment overrides {place}", variable(name))
            });
            SettingsError::Invalid(match named.find_map(|name| self.origins.get(name)) {
                Some(origin) => format!("{origin}: {error}{hint}"),
                None => error,
            })
        })
    }
}

impl<S: SettingsTable> SettingsArgs<S> {
    /// Combines defaults, file, environment and flags.
    pub fn resolve(&self) -> Result<Given, SettingsError> {
        let mut given = Given::defaults::<S>();
        if let Some(path) = &self.file {
            let shown = path.display().to_string();
            let text = std::fs::read_to_string(path)
                .map_err(|error| SettingsError::Io { path: shown.clone(), error })?;
            given.add_file::<S>(&shown, &text)?;
        }
        for setting in S::SETTINGS {
            let variable = variable(setting.name);
            let typed = std::env::var(&variable).ok().filter(|typed| !typed.is_empty());
            let from_variable = typed.map(|typed| (variable, typed));
            let flag = self.flags.get(setting.name);
            let from_flag =
                flag.map(|typed| (format!("--{}", flag_name(setting.name)), typed.clone()));
            for (origin, typed) in from_variable.into_iter().chain(from_flag) {
                let value = typed_value(setting, &typed);
                let value = value.map_err(|e| SettingsError::Invalid(format!("{origin}: {e}")))?;
                given.set(setting, value, origin);
            }
        }
        Ok(given)
    }
}

impl<S: SettingsTable + Clone + Send + Sync + 'static> clap::Args for SettingsArgs<S> {
    fn augment_args(command: Command) -> Command {
        let file = Arg::new("config")
            .long("config")
            .value_name("FILE")
            .env(set_variable("FLOTILLA_CONFIG"))
            .value_parser(clap::value_parser!(PathBuf))
            .help("Configuration file (TOML); `flotilla config default` prints one");
        S::SETTINGS.iter().fold(command.arg(file), |command, setting| {
            let default = match setting.default {
                "" => String::new(),
                default => format!(" [default: {default}]"),
            };
            let arg = Arg::new(setting.name)
                .long(flag_name(setting.name))
                .value_name("VALUE")
                // They replace the common options of these names, which subcommands need.
                .global(["ca_path", "cert_path", "key_path"].contains(&setting.name))
                .help(format!("{}{default}", setting.description));
            command.arg(arg)
        })
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

impl<S: SettingsTable> clap::FromArgMatches for SettingsArgs<S> {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let typed = |setting: &Setting| matches.get_one::<String>(setting.name).cloned();
        // clap fills the common options for TLS from the environment.
        let is_flag = |s: &&Setting| matches.value_source(s.name) == Some(ValueSource::CommandLine);
        let flags = S::SETTINGS
            .iter()
            .filter(is_flag)
            .filter_map(|s| typed(s).map(|value| (s.name, value)));
        Ok(SettingsArgs {
            file: matches.get_one::<PathBuf>("config").cloned(),
            flags: flags.collect(),
            table: std::marker::PhantomData,
        })
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        *self = Self::from_arg_matches(matches)?;
        Ok(())
    }
}

/// Parses a configuration file. An unknown setting is an error.
fn parse_file<S: SettingsTable>(text: &str) -> Result<Vec<(&'static Setting, Value)>, String> {
    let text = text.strip_prefix('\u{feff}').unwrap_or(text);
    let table: Table = text.parse().map_err(|error: toml::de::Error| {
        let line = error.span().map_or(0, |span| text[..span.start].matches('\n').count()) + 1;
        format!("line {line}: {}", error.message())
    })?;
    let in_line = |name: &str, error: String| match line_of(text, name) {
        Some(line) => format!("line {line}: {error}"),
        None => error,
    };
    let setting = |(name, value): (String, Value)| {
        let Some(setting) = S::SETTINGS.iter().find(|setting| setting.name == name) else {
            let suggestion = suggestion(&name, S::SETTINGS.iter().map(|setting| setting.name));
            return Err(in_line(&name, format!("unknown setting `{name}`{suggestion}")));
        };
        match normalized(setting, value) {
            Ok(value) => Ok((setting, value)),
            Err(error) => Err(in_line(&name, format!("`{name}`: {error}"))),
        }
    };
    table.into_iter().map(setting).collect()
}

/// The line of a file that gives a setting, from 1.
fn line_of(text: &str, name: &str) -> Option<usize> {
    let gives = |line: &str| {
        let line = line.trim_start_matches('\u{feff}').trim_start();
        line.split_once('=').is_some_and(|(key, _)| key.trim().trim_matches(['"', '\'']) == name)
    };
    text.lines().position(gives).map(|line| line + 1)
}

/// The number of settings in the table that the process does not know.
pub fn unknown_keys<S: SettingsTable>(table: &Table) -> usize {
    let is_known = |name: &String| S::SETTINGS.iter().any(|setting| setting.name == name);
    table.keys().filter(|name| !is_known(name)).count()
}

/// Removes the settings with these names from the table, and converts them to a typed value.
pub fn take<T: DeserializeOwned>(table: &mut Table, names: &[&str]) -> Result<T, String> {
    let part: Table = names.iter().filter_map(|name| table.remove_entry(*name)).collect();
    into(part)
}

/// Converts the table to a typed value; the error names the setting.
pub fn into<T: DeserializeOwned>(table: Table) -> Result<T, String> {
    table.try_into().map_err(|error: toml::de::Error| {
        let lines = error.to_string();
        let words: Vec<&str> = lines.split_whitespace().collect();
        format!("invalid settings: {}", words.join(" "))
    })
}

/// All settings that have a default.
pub fn defaults(settings: &[Setting]) -> Table {
    let given = settings.iter().filter(|setting| !setting.default.is_empty());
    given.map(|setting| (setting.name.to_owned(), literal(setting.default))).collect()
}

/// A configuration file with all settings and their defaults, commented out.
pub fn commented_file<S: SettingsTable>() -> String {
    let mut text = format!(
        "# Settings of `flotilla {}`. Lines that are commented out show the defaults.\n",
        S::VERB
    );
    for Setting { name, default, description } in S::SETTINGS {
        let default = if default.is_empty() { "\"\"" } else { default };
        text.push_str(&format!("\n# {description}\n# {name} = {default}\n"));
    }
    text
}

/// Parses a default of a settings table. A test checks that all of them are valid.
fn literal(toml: &str) -> Value {
    let table: Table = format!("value = {toml}").parse().expect("defaults are TOML");
    table["value"].clone()
}

/// Converts the text of a flag or variable to the type of the default.
fn typed_value(setting: &Setting, typed: &str) -> Result<Value, String> {
    let default = (!setting.default.is_empty()).then(|| literal(setting.default));
    match default {
        // Without a default, the type is unknown: a number if it parses as one.
        None => Ok(typed.parse().map_or_else(|_| Value::String(typed.to_owned()), Value::Integer)),
        // An unset shell variable must not turn a directory into the current one.
        Some(Value::String(default)) if typed.is_empty() && !default.is_empty() => {
            Err("it must not be empty".to_owned())
        }
        Some(Value::String(_)) => Ok(Value::String(typed.to_owned())),
        Some(Value::Integer(_)) => {
            let (number, expected) = match is_size(setting.name) {
                true => (size(typed), "a size, such as 4096, 64KiB, 1MiB or 2GiB"),
                false if setting.name.ends_with("_ms") => {
                    (typed.replace('_', "").parse().ok(), "a number of milliseconds")
                }
                false => (typed.replace('_', "").parse().ok(), "a number"),
            };
            number.map(Value::Integer).ok_or_else(|| format!("'{typed}' is not {expected}"))
        }
        Some(Value::Boolean(_)) => {
            let flag = typed.parse();
            flag.map(Value::Boolean).map_err(|_| format!("'{typed}' is not true or false"))
        }
        Some(Value::Array(_)) => {
            let items = typed.split(',').map(str::trim).filter(|item| !item.is_empty());
            Ok(Value::Array(items.map(|item| Value::String(item.to_owned())).collect()))
        }
        Some(other) => Err(format!("settings of type {} are not supported", other.type_str())),
    }
}

/// A value from a file as the process needs it: a size with a unit is a string there (`"64KiB"`),
/// and items of lists may have spaces around them.
fn normalized(setting: &Setting, value: Value) -> Result<Value, String> {
    match value {
        Value::String(typed) if is_size(setting.name) => typed_value(setting, &typed),
        Value::String(typed) if setting.default.starts_with('"') => typed_value(setting, &typed),
        Value::Array(items) => {
            let trimmed = |item| match item {
                Value::String(item) if setting.name == "labels" => {
                    labels(&item).into_iter().map(Value::from).collect()
                }
                Value::String(item) => vec![item.trim().into()],
                other => vec![other],
            };
            Ok(Value::Array(items.into_iter().flat_map(trimmed).collect()))
        }
        other => Ok(other),
    }
}

fn is_size(name: &str) -> bool {
    name.split('_').any(|word| word == "bytes")
}

fn flag_name(name: &str) -> String {
    name.replace('_', "-")
}

pub fn variable(name: &str) -> String {
    format!("FLOTILLA_{}", name.to_ascii_uppercase())
}

/// The file of [`commented_file`] with all settings enabled.
pub fn uncommented_file<S: SettingsTable>() -> String {
    let text = commented_file::<S>();
    let setting =
        |line: &str| line.strip_prefix("# ").filter(|l| l.contains(" = ")).map(str::to_owned);
    text.lines().filter_map(setting).collect::<Vec<_>>().join("\n")
}

#[cfg(test)]
mod tests;

//! Settings of the server processes.
//!
//! Each process lists the structs that [`declare!`] its settings. Flags, environment variables,
//! the configuration file and `flotilla config default` are generated from that list.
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
use settings::units::is_size;
pub use settings::{Declared, Setting, declare};
use toml::{Table, Value};

use crate::memory::percentage_in_bytes;
use crate::parse::{labels, set_variable, size, suggestion};

/// The heading under which test switches follow the settings of operators.
const FOR_TESTS: &str = "Only for tests";
/// The only setting that may be a percentage of the available memory.
pub const MEMORY_BUDGET: &str = "memory_budget_bytes";

#[derive(Debug, thiserror::Error)]
pub enum SettingsError {
    #[error("{0}")]
    Invalid(String),
    #[error("{path}: {error}")]
    Io { path: String, error: std::io::Error },
}

/// The settings of one kind of server process.
pub trait SettingsTable {
    /// The verb that runs the process.
    const VERB: &'static str;

    /// Returns all settings with their defaults.
    fn defaults() -> Vec<Setting>;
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
            table: table_of(S::defaults()),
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
            self.set(&setting, value, origin);
        }
        Ok(())
    }

    fn set(&mut self, setting: &Setting, value: Value, origin: String) {
        // A setting without a default is unset if it is empty.
        if setting.value.is_none() && value.as_str() == Some("") {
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

    /// Where a setting was given; `None` if it has its default.
    pub fn origin(&self, name: &str) -> Option<&str> {
        self.origins.get(name).map(String::as_str)
    }

    /// Takes the value of a setting from an option of another name.
    pub fn insert(&mut self, name: &'static str, value: Value, option: &str) {
        self.table.insert(name.to_owned(), value);
        self.origins.insert(name, option.to_owned());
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
    /// No flags and no file, which leaves the defaults and the environment.
    pub fn none() -> SettingsArgs<S> {
        SettingsArgs { file: None, flags: BTreeMap::new(), table: std::marker::PhantomData }
    }

    /// Combines defaults, file, environment and flags.
    pub fn resolve(&self) -> Result<Given, SettingsError> {
        let mut given = Given::defaults::<S>();
        if let Some(path) = &self.file {
            let shown = path.display().to_string();
            let text = std::fs::read_to_string(path)
                .map_err(|error| SettingsError::Io { path: shown.clone(), error })?;
            given.add_file::<S>(&shown, &text)?;
        }
        for setting in &S::defaults() {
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
        command.arg(file_flag()).args(S::defaults().iter().map(flag))
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

fn file_flag() -> Arg {
    Arg::new("config")
        .long("config")
        .value_name("FILE")
        .env(set_variable("FLOTILLA_CONFIG"))
        .value_parser(clap::value_parser!(PathBuf))
        .help("Configuration file (TOML); `flotilla config default` prints one")
}

fn flag(setting: &Setting) -> Arg {
    let default = match &setting.value {
        None => String::new(),
        Some(default) => format!(" [default: {default}]"),
    };
    let arg = Arg::new(setting.name)
        .long(flag_name(setting.name))
        .value_name("VALUE")
        // These flags replace the common options of the same names, which subcommands need.
        .global(["token_file", "ca_path", "cert_path", "key_path"].contains(&setting.name))
        .help(format!("{}{default}", setting.description));
    let is_switch = setting.value.as_ref().is_some_and(Value::is_bool);
    let arg = if is_switch { arg.num_args(0..=1).default_missing_value("true") } else { arg };
    if setting.is_for_tests { arg.help_heading(FOR_TESTS) } else { arg }
}

/// A template for a help that describes only the `usual` settings. No flag is hidden, so the man
/// page and the completion scripts have all of them.
pub fn short_help<S: SettingsTable>(usual: &[&str]) -> String {
    let settings = S::defaults();
    let named = |name: &&str| settings.iter().find(|setting| setting.name == *name);
    let flags = usual.iter().filter_map(named).map(flag).chain([file_flag()]);
    let command = Command::new(S::VERB).args(flags).disable_help_flag(true);
    let mut command = command.max_term_width(100).help_template("{options}");
    let heading = *command.get_styles().get_header();
    format!(
        "{{about-with-newline}}\n{{usage-heading}} {{usage}}\n\n\
         {heading}Commands:{heading:#}\n{{subcommands}}\n\n\
         {heading}Usual settings:{heading:#}\n{}{{after-help}}\n\n\
         `flotilla config default {}` describes all {} settings.\n\
         Each is also a flag and a variable: `data_dir` is --data-dir and FLOTILLA_DATA_DIR.",
        command.render_help().ansi().to_string().trim_end(),
        S::VERB,
        settings.len()
    )
}

/// The flags of all settings but the `usual` ones, each on a line with its default.
pub fn other_flags<S: SettingsTable>(usual: &[&str]) -> String {
    let line = |Setting { name, value, is_for_tests, .. }| {
        let default = value.map_or_else(|| "\"\"".to_owned(), |value: Value| value.to_string());
        let remark = if is_for_tests { " (only for tests)" } else { "" };
        format!("      --{:<28}{default}{remark}\n", flag_name(name))
    };
    S::defaults().into_iter().filter(|setting| !usual.contains(&setting.name)).map(line).collect()
}

impl<S: SettingsTable> clap::FromArgMatches for SettingsArgs<S> {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let typed = |setting: &Setting| matches.get_one::<String>(setting.name).cloned();
        // clap fills the common options for TLS from the environment.
        let is_flag = |s: &&Setting| matches.value_source(s.name) == Some(ValueSource::CommandLine);
        let settings = S::defaults();
        let flags =
            settings.iter().filter(is_flag).filter_map(|s| typed(s).map(|value| (s.name, value)));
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
fn parse_file<S: SettingsTable>(text: &str) -> Result<Vec<(Setting, Value)>, String> {
    let text = text.strip_prefix('\u{feff}').unwrap_or(text);
    let table: Table = text.parse().map_err(|error: toml::de::Error| {
        let line = error.span().map_or(0, |span| text[..span.start].matches('\n').count()) + 1;
        format!("line {line}: {}", error.message())
    })?;
    let in_line = |name: &str, error: String| match line_of(text, name) {
        Some(line) => format!("line {line}: {error}"),
        None => error,
    };
    let known = S::defaults();
    let setting = |(name, value): (String, Value)| {
        let Some(setting) = known.iter().find(|setting| setting.name == name) else {
            let suggestion = suggestion(&name, known.iter().map(|setting| setting.name));
            return Err(in_line(&name, format!("unknown setting `{name}`{suggestion}")));
        };
        match normalized(setting, value) {
            Ok(value) => Ok((setting.clone(), value)),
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
    let known = S::defaults();
    let is_known = |name: &String| known.iter().any(|setting| setting.name == name);
    table.keys().filter(|name| !is_known(name)).count()
}

/// Returns the settings that have a value, by name.
pub fn table_of(settings: Vec<Setting>) -> Table {
    let entry = |setting: Setting| Some((setting.name.to_owned(), setting.value?));
    settings.into_iter().filter_map(entry).collect()
}

/// A configuration file with all settings and their defaults, commented out.
pub fn commented_file<S: SettingsTable>() -> String {
    let mut text = format!(
        "# Settings of `flotilla {}`. Lines that are commented out show the defaults.\n",
        S::VERB
    );
    let mut settings = S::defaults();
    settings.sort_by_key(|setting| setting.is_for_tests);
    for Setting { name, value, description, is_for_tests } in settings {
        if is_for_tests && !text.contains(FOR_TESTS) {
            text.push_str(&format!("\n# --- {FOR_TESTS} ---\n"));
        }
        let default = value.unwrap_or_else(|| "".into());
        text.push_str(&format!("\n# {description}\n# {name} = {default}\n"));
    }
    text
}

/// Converts the text of a flag or variable to the type of the default.
fn typed_value(setting: &Setting, typed: &str) -> Result<Value, String> {
    match &setting.value {
        // Without a default, the type is unknown: a number if it parses as one.
        None => Ok(typed.parse().map_or_else(|_| Value::String(typed.to_owned()), Value::Integer)),
        // An unset shell variable must not turn a directory into the current one.
        Some(Value::String(default)) if typed.is_empty() && !default.is_empty() => {
            Err("it must not be empty".to_owned())
        }
        Some(Value::String(_)) => Ok(Value::String(typed.to_owned())),
        Some(Value::Integer(_)) if setting.name == MEMORY_BUDGET && typed.contains('%') => {
            percentage_in_bytes(typed).map(Value::Integer)
        }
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
        Value::String(typed) if matches!(setting.value, Some(Value::String(_))) => {
            typed_value(setting, &typed)
        }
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
mod tests {
    use super::*;

    declare! {
        #[derive(Clone, Debug)]
        struct Example {
            /// Address.
            addr: String = "here:1".into();
            /// Interval.
            tick_ms: u64 = 50;
            /// Addresses.
            peers: Vec<String> = Vec::new();
            /// Seed.
            seed: Option<u64> = None;
            /// Size.
            cache_bytes: u64 = 1024;
            /// Memory.
            memory_budget_bytes: u64 = 0;
            /// Test switch.
            delay_ms: u64 = 0, for_tests = true;
        }
    }

    impl SettingsTable for Example {
        const VERB: &'static str = "example";

        fn defaults() -> Vec<Setting> {
            Example::default().settings()
        }
    }

    fn resolve(args: &[&str]) -> Result<Table, SettingsError> {
        let command = <SettingsArgs<Example> as clap::Args>::augment_args(Command::new("example"));
        let matches = command
            .try_get_matches_from(args)
            .map_err(|e| SettingsError::Invalid(e.to_string()))?;
        let args =
            <SettingsArgs<Example> as clap::FromArgMatches>::from_arg_matches(&matches).unwrap();
        args.resolve().map(|given| given.table)
    }

    #[test]
    fn flags_override_the_file_which_overrides_defaults() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("example.toml");
        std::fs::write(&path, "tick_ms = 7\naddr = \"there:2\"\n").unwrap();
        let path = path.to_str().unwrap();
        let table = resolve(&["example", "--config", path, "--tick-ms", "9", "--peers", "a:1,b:2"]);
        let table = table.unwrap();
        assert_eq!(table["addr"].as_str(), Some("there:2"));
        assert_eq!(table["tick_ms"].as_integer(), Some(9));
        assert_eq!(table["peers"].as_array().map(Vec::len), Some(2));
        assert!(!table.contains_key("seed"));
    }

    #[track_caller]
    fn assert_refused(args: &[&str], cause: &str) {
        let resolved = resolve(args);
        let is_named = matches!(&resolved, Err(SettingsError::Invalid(why)) if why.contains(cause));
        assert!(is_named, "{resolved:?}");
    }

    #[test]
    fn sizes_may_have_a_unit() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("example.toml");
        std::fs::write(&path, "cache_bytes = \"64KiB\"\n").unwrap();
        let path = path.to_str().unwrap();
        let bytes = |args: &[&str]| {
            let table = resolve(args).map_err(|failure| failure.to_string())?;
            Ok::<_, String>(table["cache_bytes"].as_integer())
        };
        assert_eq!(bytes(&["example", "--config", path]), Ok(Some(64 << 10)));
        assert_eq!(bytes(&["example", "--cache-bytes", "1MiB"]), Ok(Some(1 << 20)));
        assert_eq!(bytes(&["example", "--cache-bytes", "4_096"]), Ok(Some(4096)));
        assert_refused(&["example", "--cache-bytes", "1 ton"], "'1 ton' is not a size");
        assert_refused(&["example", "--tick-ms", "1K"], "'1K' is not a number of milliseconds");
    }

    #[test]
    fn only_the_memory_budget_may_be_a_percentage() {
        let quarter = Value::Integer(percentage_in_bytes("25%").unwrap());
        let flags = resolve(&["example", "--memory-budget-bytes", "25%"]).unwrap();
        assert_eq!(flags[MEMORY_BUDGET], quarter);
        let file = Given::in_file::<Example>("f.toml", "memory_budget_bytes = '25%'").unwrap();
        assert_eq!(file.table[MEMORY_BUDGET], quarter);
        assert_refused(&["example", "--cache-bytes", "25%"], "'25%' is not a size");
    }

    #[test]
    fn an_unknown_setting_gets_a_suggestion() {
        let error = parse_file::<Example>("tick = 5").unwrap_err();
        assert!(error.contains("`tick`") && error.contains("`tick_ms`"), "{error}");
        let error = parse_file::<Example>("\n  zzz = 5").unwrap_err();
        assert!(!error.contains("did you mean") && error.contains("line 2"), "{error}");
    }

    #[test]
    fn an_invalid_value_is_reported_with_its_origin() {
        let file = "\u{feff}# tick_ms = 1\r\ntick_ms = 5\r\n";
        let given = Given::in_file::<Example>("f.toml", file).unwrap();
        let refuse = |_| Err::<(), _>("setting `tick_ms` must be odd".to_owned());
        let error = given.parse(refuse).unwrap_err().to_string();
        assert_eq!(error, "f.toml: line 2: setting `tick_ms` must be odd");
        let syntax = Given::in_file::<Example>("f.toml", "tick_ms = 5\n\naddr = ?\n");
        assert!(syntax.unwrap_err().to_string().starts_with("f.toml: line 3: "));
        let size = Given::in_file::<Example>("f.toml", "cache_bytes = \"1 ton\"");
        let error = size.unwrap_err().to_string();
        assert!(error.starts_with("f.toml: line 1: `cache_bytes`: '1 ton'"), "{error}");
        assert!(error.contains("64KiB"), "{error}");
    }

    #[test]
    fn lists_may_have_spaces_after_commas() {
        let items = |table: &Table| table["peers"].as_array().cloned().unwrap_or_default();
        let expected = ["a:1", "b:2"].map(|item| Value::String(item.to_owned()));
        assert_eq!(items(&resolve(&["example", "--peers", "a:1, b:2,"]).unwrap()), expected);
        let file = Given::in_file::<Example>("f.toml", "peers = [\"a:1\", \" b:2\"]").unwrap();
        assert_eq!(items(&file.table), expected);
    }

    #[test]
    fn a_type_error_names_the_flag() {
        let Err(SettingsError::Invalid(error)) = resolve(&["example", "--tick-ms", "often"]) else {
            panic!("'often' is not a number");
        };
        assert!(error.contains("--tick-ms") && error.contains("often"), "{error}");
    }

    #[test]
    fn an_empty_flag_is_refused_unless_the_default_is_empty() {
        let Err(SettingsError::Invalid(error)) = resolve(&["example", "--addr", ""]) else {
            panic!("an address is needed");
        };
        assert!(error.contains("--addr") && error.contains("empty"), "{error}");
        assert!(resolve(&["example", "--peers", ""]).is_ok());
    }

    #[test]
    fn the_generated_file_is_valid_and_complete() {
        let text = commented_file::<Example>();
        assert!(parse_file::<Example>(&text).unwrap().is_empty(), "all settings are commented out");
        let enabled = uncommented_file::<Example>();
        assert_eq!(parse_file::<Example>(&enabled).unwrap().len(), Example::defaults().len());
        let given = Given::in_file::<Example>("f.toml", &enabled).unwrap();
        assert_eq!(given.table, table_of(Example::defaults()), "an empty seed is unset");
    }

    #[test]
    fn a_test_switch_works_and_is_listed_apart() {
        assert_eq!(
            resolve(&["example", "--delay-ms", "2"]).unwrap()["delay_ms"].as_integer(),
            Some(2)
        );
        assert_eq!(parse_file::<Example>("delay_ms = 2").unwrap().len(), 1);
        let help = resolve(&["example", "--help"]).unwrap_err().to_string();
        for text in [commented_file::<Example>(), help] {
            let (for_operators, for_tests) = text.split_once(FOR_TESTS).unwrap();
            assert!(!for_operators.contains("delay") && for_operators.contains("cache"), "{text}");
            assert!(for_tests.contains("delay") && !for_tests.contains("cache"), "{text}");
        }
    }
}

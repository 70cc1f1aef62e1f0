//! Tests of the settings of server processes.

use super::*;

#[derive(Clone, Debug)]
struct Example;
impl SettingsTable for Example {
    const VERB: &'static str = "example";
    const SETTINGS: &'static [Setting] = &[
        Setting { name: "addr", default: "\"here:1\"", description: "Address" },
        Setting { name: "tick_ms", default: "50", description: "Interval" },
        Setting { name: "peers", default: "[]", description: "Addresses" },
        Setting { name: "seed", default: "", description: "Seed" },
        Setting { name: "cache_bytes", default: "1024", description: "Size" },
    ];
}

fn resolve(args: &[&str]) -> Result<Table, SettingsError> {
    let command = <SettingsArgs<Example> as clap::Args>::augment_args(Command::new("example"));
    let matches =
        command.try_get_matches_from(args).map_err(|e| SettingsError::Invalid(e.to_string()))?;
    let args = <SettingsArgs<Example> as clap::FromArgMatches>::from_arg_matches(&matches).unwrap();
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
    assert!(bytes(&["example", "--cache-bytes", "1 ton"]).is_err());
    assert!(resolve(&["example", "--tick-ms", "1K"]).is_err(), "not a size");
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
    assert_eq!(parse_file::<Example>(&enabled).unwrap().len(), Example::SETTINGS.len());
    let given = Given::in_file::<Example>("f.toml", &enabled).unwrap();
    assert_eq!(given.table, defaults(Example::SETTINGS), "an empty seed is unset");
}

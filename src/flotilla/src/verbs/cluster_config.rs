//! `config get`, `config set`: settings of the running cluster, which the scheduler stores. (The
//! settings of a single process are in its configuration file, environment and flags.)

use admin::setting;
use proto::flotillapb::ConfigItem;
use serde_json::json;

use crate::context::Context;
use crate::failure::Failure;
use crate::output::Record;
use crate::parse::suggestion;

#[derive(Debug, clap::Subcommand)]
pub(crate) enum Verb {
    /// Print the settings of the running cluster with their meaning
    Get {
        /// Name of one setting [default: all]
        name: Option<String>,
    },
    /// Change settings of the running cluster
    Set {
        /// One or more NAME=VALUE, or one NAME and its VALUE
        #[arg(required = true, value_name = "NAME=VALUE", allow_negative_numbers = true)]
        settings: Vec<String>,
    },
}

/// Runs the verb, and prints the settings that were asked for or changed.
pub(crate) async fn run(context: &mut Context, verb: Verb) -> Result<(), Failure> {
    let (names, changes) = match verb {
        Verb::Get { name } => (name.into_iter().collect(), Vec::new()),
        Verb::Set { settings } => {
            let changes = parse_changes(&settings)?;
            (changes.iter().map(|item| item.name.clone()).collect::<Vec<_>>(), changes)
        }
    };
    let admin = context.admin().await?;
    let items = admin.config(Vec::new()).await?;
    for name in &names {
        let known = || items.iter().map(|item| item.name.as_str());
        if !known().any(|known| known == name) {
            let suggestion = suggestion(name, known());
            return Err(Failure::NotFound(format!("there is no setting `{name}`{suggestion}")));
        }
    }
    let items = if changes.is_empty() { items } else { admin.config(changes).await? };
    let shown = items.iter().filter(|item| names.is_empty() || names.contains(&item.name));
    let records = shown.map(record).collect();
    context.output.records(&["setting", "value", "default", "meaning"], records)
}

/// Parses `a=1 b=2`, or `a 1`.
fn parse_changes(typed: &[String]) -> Result<Vec<ConfigItem>, Failure> {
    let item = |name: &str, value: &str| setting(name.trim(), value.trim());
    if let [name, value] = typed
        && !name.contains('=')
    {
        return Ok(vec![item(name, value)]);
    }
    let pair = |typed: &String| match typed.split_once('=') {
        Some((name, value)) => Ok(item(name, value)),
        None => Err(Failure::Usage(format!("'{typed}' is not NAME=VALUE"))),
    };
    typed.iter().map(pair).collect()
}

fn record(item: &ConfigItem) -> Record {
    let ConfigItem { name, value, default_value, meaning } = item;
    Record {
        cells: vec![name.clone(), value.clone(), default_value.clone(), meaning.clone()],
        json: json!({
            "name": name, "value": value, "default": default_value, "meaning": meaning,
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_are_pairs_or_two_words() {
        let names = |typed: &[&str]| {
            let typed: Vec<String> = typed.iter().map(|word| (*word).to_owned()).collect();
            let items = parse_changes(&typed).map_err(|failure| failure.code());
            items.map(|items| items.into_iter().map(|i| (i.name, i.value)).collect::<Vec<_>>())
        };
        let item = |name: &str, value: &str| (name.to_owned(), value.to_owned());
        assert_eq!(names(&["a", "1"]), Ok(vec![item("a", "1")]));
        assert_eq!(names(&["a=1", "b="]), Ok(vec![item("a", "1"), item("b", "")]));
        assert_eq!(names(&["a"]), Err(2));
        assert_eq!(names(&["a=1", "b"]), Err(2));
    }
}

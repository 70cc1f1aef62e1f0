//! Adds names to the text of an access file. People edit that file too, so all its other lines stay
//! as they are.

use security::{AccessRules, Rights, Role};

/// The text of a new file.
pub(crate) const INITIAL_TEXT: &str = "\
# Rights by the common name of a certificate. Other names may not connect.
servers = [\"store\", \"scheduler\"]
admins = [\"admin\"]
# They read and write all data, unless they are restricted below. `cert create --client` adds names.
read_write = [\"client\"]

# [clients.reports]
# read_only = true
# prefix = \"shop/\"
";

/// Adds a name to a list. Returns `None` if no line begins that list.
pub(crate) fn add_to_list(text: &str, list: &str, name: &str) -> Option<String> {
    let start = format!("\n{list} = [");
    let lines = format!("\n{text}");
    let (before, after) = lines.split_once(&start)?;
    Some(format!("{before}{start}{name:?}, {after}").split_off(1))
}

/// Returns a text that gives a name exactly these rights, or the reason why no addition does.
pub(crate) fn grant(text: &str, name: &str, rights: &Rights) -> Result<String, String> {
    if gives(&AccessRules::parse(text.as_bytes())?, name, rights) {
        return Ok(text.to_owned());
    }
    let listed_in = |list: &str| {
        add_to_list(text, list, name).unwrap_or_else(|| format!("{list} = [{name:?}]\n{text}"))
    };
    let changed = match rights.role {
        Role::Admin => listed_in("admins"),
        Role::Monitor => listed_in("monitors"),
        _ => format!("{text}{}", client_rule(name, rights)),
    };
    let is_right = |changed: &String| {
        AccessRules::parse(changed.as_bytes()).is_ok_and(|rules| gives(&rules, name, rights))
    };
    Some(changed)
        .filter(is_right)
        .ok_or_else(|| format!("it gives {name} other rights: change them there"))
}

fn gives(rules: &AccessRules, name: &str, rights: &Rights) -> bool {
    rules.rights(name).as_ref() == Some(rights)
}

fn client_rule(name: &str, rights: &Rights) -> String {
    let mut rule = settings::Table::new();
    rule.insert("read_only".to_owned(), rights.read_only.into());
    if !rights.prefix.is_empty() {
        rule.insert("prefix".to_owned(), rights.prefix.as_str().into());
    }
    format!("\n[clients.{name}]\n{rule}")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reader(prefix: &str) -> Rights {
        Rights { role: Role::Restricted, read_only: true, prefix: prefix.to_owned() }
    }

    #[test]
    fn a_grant_only_adds_to_the_text_and_can_be_repeated() {
        let granted = grant(INITIAL_TEXT, "page", &reader("")).unwrap();
        assert_eq!(granted, format!("{INITIAL_TEXT}\n[clients.page]\nread_only = true\n"));
        assert_eq!(grant(&granted, "page", &reader("")), Ok(granted));

        let granted = grant("admins = []\nservers = ['a']", "ops", &Rights::of(Role::Admin));
        assert_eq!(granted.unwrap(), "admins = [\"ops\", ]\nservers = ['a']");
        let granted = grant("servers = ['a']", "ops", &Rights::of(Role::Admin));
        assert_eq!(granted.unwrap(), "admins = [\"ops\"]\nservers = ['a']");
    }

    #[test]
    fn a_prefix_stays_text() {
        let rights = reader("a\"\n[clients.other]\\\0");
        let granted = grant(INITIAL_TEXT, "page", &rights).unwrap();
        let rules = AccessRules::parse(granted.as_bytes()).unwrap();
        assert!(gives(&rules, "page", &rights) && rules.rights("other").is_none());
    }

    #[test]
    fn an_existing_rule_is_never_lifted_or_ignored() {
        let text = grant(INITIAL_TEXT, "page", &reader("shop/")).unwrap();
        let roles = [Role::Monitor, Role::Client, Role::Admin].map(Rights::of);
        for rights in roles.into_iter().chain([reader("")]) {
            assert!(grant(&text, "page", &rights).unwrap_err().contains("other rights"));
        }
        assert!(grant(&text, "admin", &reader("")).unwrap_err().contains("other rights"));
    }
}

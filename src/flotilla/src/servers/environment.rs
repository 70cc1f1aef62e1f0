//! Warns of environment variables whose names are probably misspelt: they have no effect, so a
//! command could work on another cluster than the user means.

use crate::output::note;
use crate::servers::settings::{Setting, SettingsTable, variable};
use crate::servers::{gateway, node, scheduler, store};

const PREFIX: &str = "FLOTILLA_";

/// Variables of the command line's options.
const OPTIONS: [&str; 8] = [
    "FLOTILLA_CONFIG",
    "FLOTILLA_ENDPOINTS",
    "FLOTILLA_ESCAPED",
    "FLOTILLA_LITERAL",
    "FLOTILLA_OUTPUT",
    "FLOTILLA_PEER_SECRET_PATH",
    "FLOTILLA_TIMEOUT",
    security::TOKEN_VARIABLE,
];

pub(crate) fn warn_of_misspelt_names() {
    for (name, value) in std::env::vars_os() {
        if !value.is_empty()
            && let Some(name) = name.to_str()
            && let Some(meant) = meant_name(name)
        {
            note(&format!("warning: {name} has no effect, did you mean {meant}?"));
        }
    }
}

/// The known variable that an unknown one resembles.
fn meant_name(name: &str) -> Option<String> {
    let typed = name.to_ascii_uppercase();
    let suffix = typed.strip_prefix(PREFIX)?;
    let settings = [
        store::Store::defaults(),
        scheduler::Scheduler::defaults(),
        gateway::Gateway::defaults(),
        node::Node::defaults(),
    ]
    .concat();
    let of_setting = |setting: &Setting| variable(setting.name);
    let known =
        || OPTIONS.iter().map(|name| (*name).to_owned()).chain(settings.iter().map(of_setting));
    if known().any(|known| known == name) {
        return None;
    }
    let distance = |known: &String| {
        let known = known.strip_prefix(PREFIX).unwrap_or(known);
        let changed = strsim::osa_distance(suffix, known);
        let is_longer = suffix.starts_with(known) || known.starts_with(suffix);
        // In a short name, more than one change makes another word.
        let changes_max = if is_longer { 3 } else { 1 + usize::from(known.len() >= 8) };
        (changed <= changes_max).then_some(changed)
    };
    let similar = known().filter_map(|known| Some((distance(&known)?, known)));
    similar.min().map(|(_, known)| known)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_names_that_resemble_a_known_one_are_misspelt() {
        for (name, meant) in [
            ("FLOTILLA_ENDPOINT", "FLOTILLA_ENDPOINTS"),
            ("FLOTILLA_ENPDOINTS", "FLOTILLA_ENDPOINTS"),
            ("flotilla_endpoints", "FLOTILLA_ENDPOINTS"),
            ("FLOTILLA_ADDRESS", "FLOTILLA_ADDR"),
            ("FLOTILLA_LABEL", "FLOTILLA_LABELS"),
            ("FLOTILLA_TICKMS", "FLOTILLA_TICK_MS"),
            ("FLOTILLA_INITIAL_STORE", "FLOTILLA_INITIAL_STORES"),
        ] {
            assert_eq!(meant_name(name).as_deref(), Some(meant), "{name}");
        }
        for name in [
            "FLOTILLA_ENDPOINTS",
            "FLOTILLA_TICK_MS",
            "FLOTILLA_PEERS",
            "FLOTILLA_BIN",
            "FLOTILLA_SEEDS",
            "FLOTILLA_PORT",
            "FLOTILLA_SERVICE_HOST",
            "FLOTILLA_PORT_2379_TCP_ADDR",
            "FLOTILLA_",
            "PATH",
        ] {
            assert_eq!(meant_name(name), None, "{name}");
        }
    }
}

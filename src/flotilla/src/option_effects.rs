//! Declares which common options each verb uses, and warns of others that were typed.
//!
//! Every verb accepts all of them, and scripts rely on that. Environment variables and the options
//! of a shell are meant for many commands, so they cause no warning.

use clap::ArgMatches;
use clap::parser::ValueSource;

use crate::output::note;

/// Options by the names of their fields in [`GlobalOptions`](crate::options::GlobalOptions).
type Options = &'static [&'static str];

const CLUSTER: Options =
    &["endpoints", "timeout", "token_file", "ca_path", "cert_path", "key_path", "peer_secret_path"];
const TLS: Options = &["token_file", "ca_path", "cert_path", "key_path"];
const KEYS: Options = &["hex", "escaped", "literal"];
const RECORDS: Options = &["output", "no_header", "null"];
const ONE_VALUE: Options = &["output", "null"];
const SPACE: Options = &["txn", "etcd"];
const WRITES: Options = &["plain_writes"];
const ALL: &[Options] = &[CLUSTER, KEYS, RECORDS, SPACE, WRITES];

/// Verbs of the command line and the shell, with the options that they use or refuse.
#[rustfmt::skip]
const USED: &[(&[&str], &[Options])] = &[
    (&["", "shell", "incr"], ALL),
    (&["get", "mget", "scan", "rscan", "export", "watch", "txn", "mvcc", "lock", "backup save"],
     &[CLUSTER, KEYS, SPACE, RECORDS]),
    (&["count", "ttl"], &[CLUSTER, KEYS, SPACE, ONE_VALUE]),
    (&["put", "mput", "del", "del-range", "cas", "expire"], &[CLUSTER, KEYS, SPACE, WRITES]),
    (&["append"], &[CLUSTER, KEYS, SPACE, WRITES, ONE_VALUE]),
    (&["load"], &[CLUSTER, KEYS, SPACE, WRITES, &["no_header", "null"]]),
    (&["insert", "backup follow"], &[CLUSTER, KEYS, SPACE]),
    (&["begin", "commit", "rollback", "backup end"], &[CLUSTER, SPACE]),
    (&["backup restore"], ALL),
    (&["backup list", "backup verify"], &[KEYS, SPACE, RECORDS]),
    (&["region ls", "region of-key", "region split"], &[CLUSTER, KEYS, RECORDS, &["txn"]]),
    (&["why"], &[CLUSTER, KEYS, RECORDS, &["etcd"]]),
    (&["compact"], &[CLUSTER, KEYS, RECORDS]),
    (&["status", "doctor", "top", "members", "tso",
       "region show", "region merge", "region move", "region transfer-leader", "region scatter",
       "region check", "op ls", "op history", "op cancel",
       "balance show", "balance pause", "balance resume",
       "gc status", "gc run", "gc set-life",
       "gc barriers", "gc barriers ls", "gc barriers set", "gc barriers rm",
       "init", "recover", "recover plan", "recover apply", "recover show",
       "upgrade status", "upgrade finish",
       "store ls", "store status", "store safe-to-stop", "store drain", "store remove",
       "store replace", "store restore", "store label",
       "node ls", "node remove", "scheduler recover", "scheduler remove",
       "etcd import", "etcd raise-revision", "config get", "config set", "cert revoke"],
     &[CLUSTER, RECORDS]),
    (&["etcd disable-auth", "page"], &[CLUSTER]),
    (&["node", "scheduler"], &[TLS]),
    (&["store", "etcd"], &[TLS, &["endpoints"]]),
    (&["bench"], &[TLS, RECORDS, &["timeout", "peer_secret_path"]]),
    (&["cert create"], &[KEYS, RECORDS, &["token_file"]]),
    (&["cert show", "playground ls"], &[RECORDS]),
    (&["playground kill", "playground stop", "playground pause", "playground resume",
       "playground start"],
     &[&["endpoints", "timeout"]]),
    (&["echo"], &[&["escaped", "literal"]]),
    (&["playground", "playground clean", "config default", "config check", "completion", "man",
       "token create", "as-etcd", "timing", "clear", "exit"],
     &[]),
];

/// The first option of a pair has no effect beside the second.
const OVERRIDDEN: [(&str, &str); 8] = [
    ("escaped", "hex"),
    ("escaped", "literal"),
    ("literal", "hex"),
    ("plain_writes", "txn"),
    ("key_field", "generate"),
    ("no_header", "generate"),
    ("null", "generate"),
    ("endpoints", "standalone"),
];

/// Prints a warning for each typed option that has no effect.
pub(crate) fn warn_of_ignored(matches: &ArgMatches) {
    for warning in warnings(matches) {
        note(&format!("warning: {warning}"));
    }
}

fn warnings(matches: &ArgMatches) -> Vec<String> {
    let mut words = Vec::new();
    let mut own = matches;
    while let Some((word, inner)) = own.subcommand() {
        words.push(word);
        own = inner;
    }
    let verb = words.join(" ");
    let used = USED.iter().find(|(verbs, _)| verbs.contains(&verb.as_str()));
    let mut used = used.map_or(ALL, |(_, used)| used).concat();
    if is_typed(own, "if_version") {
        // A write then prints its version.
        used.extend(["output", "null"]);
    }
    let mut ignored = ALL.concat();
    ignored.retain(|option| is_typed(matches, option) && !used.contains(option));
    let describe = |option: &&str| format!("{} has no effect on `{verb}`", flag(option));
    let mut warnings: Vec<_> = ignored.iter().map(describe).collect();
    for (option, other) in OVERRIDDEN {
        if is_typed(own, option) && is_typed(own, other) && !ignored.contains(&option) {
            warnings.push(format!("{} has no effect beside {}", flag(option), flag(other)));
        }
    }
    warnings
}

/// Whether the option is on the command line, and not a default or from the environment.
pub(crate) fn is_typed(matches: &ArgMatches, option: &str) -> bool {
    matches.ids().any(|id| id == option)
        && matches.value_source(option) == Some(ValueSource::CommandLine)
}

fn flag(option: &str) -> String {
    format!("--{}", option.replace('_', "-"))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use clap::{Command, CommandFactory};

    use super::*;
    use crate::cli::Cli;
    use crate::shell::Line;

    fn collect_verbs(command: &Command, path: &str, verbs: &mut BTreeSet<String>) {
        if !command.is_subcommand_required_set() {
            verbs.insert(path.trim().to_owned());
        }
        for verb in command.get_subcommands() {
            collect_verbs(verb, &format!("{path} {}", verb.get_name()), verbs);
        }
    }

    #[test]
    fn every_verb_and_every_common_option_is_declared_once() {
        let mut verbs = BTreeSet::new();
        let command = Cli::command();
        collect_verbs(&command, "", &mut verbs);
        collect_verbs(&Line::command(), "", &mut verbs);
        let mut declared: Vec<_> = USED.iter().flat_map(|(verbs, _)| verbs.to_vec()).collect();
        declared.sort_unstable();
        assert_eq!(Vec::from_iter(verbs), declared);

        let options = BTreeSet::from_iter(command.get_arguments().map(|arg| arg.get_id().as_str()));
        assert_eq!(options, BTreeSet::from_iter(ALL.concat()));
        assert_eq!(options, USED.iter().flat_map(|(_, used)| used.concat()).collect());
    }

    #[test]
    fn typed_options_without_an_effect_are_named() {
        for (line, expected) in [
            ("get k --txn --hex -o json -e a:1", ""),
            ("playground --etcd", ""),
            ("put k v --if-version 0 -o json", ""),
            ("node --ca-path ca.pem", ""),
            ("--etcd playground", "--etcd has no effect on `playground`"),
            ("node -e a:1", "--endpoints has no effect on `node`"),
            ("set k v -o json", "--output has no effect on `put`"),
            ("--txn store ls", "--txn has no effect on `store ls`"),
            ("--hex get 00 --literal", "--literal has no effect beside --hex"),
            ("load --generate 1 --key-field a", "--key-field has no effect beside --generate"),
        ] {
            let matches = Cli::command().no_binary_name(true).try_get_matches_from(line.split(' '));
            assert_eq!(warnings(&matches.unwrap()).concat(), expected, "{line}");
        }
    }
}

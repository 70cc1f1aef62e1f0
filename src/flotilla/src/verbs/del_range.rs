//! `del-range START END`: deletes a range of keys after a confirmation.

use client::ScanOptions;

use crate::context::{Context, ESCAPES_ADVICE};
use crate::escape::show;
use crate::failure::Failure;
use crate::progress;
use crate::space::{Space, Wanted};
use crate::verbs::scan::Range;
use crate::write_target::{DELETED_KEYS_MAX, delete_range};

#[derive(Debug, clap::Args)]
#[command(after_help = format!(
    "Raw data is deleted atomically within each region. With --txn, the keys that exist at the \
     start are deleted in key order, up to {DELETED_KEYS_MAX} in one transaction; their old \
     versions stay readable with --at."
))]
pub(crate) struct Args {
    #[command(flatten)]
    range: Range,
    /// Delete all raw data, or with --txn all transactional data
    #[arg(long, conflicts_with_all = ["start", "end", "prefix"])]
    all: bool,
    /// Do not ask for confirmation
    #[arg(long, short)]
    yes: bool,
}

/// The range to delete. All keys are refused without `--all`, and so is an empty argument, which an
/// unset shell variable may have caused. So is a bound that may be meant with escapes: as typed, it
/// lies between other keys.
fn range(context: &Context, args: &Args) -> Result<ScanOptions, Failure> {
    if args.range.start.iter().chain(&args.range.end).any(|bound| context.may_be_escaped(bound)) {
        return Err(Failure::Usage(format!("START or END is ambiguous; {ESCAPES_ADVICE}")));
    }
    let options = args.range.options(context)?;
    let covers_all = options.start[..] <= b"\0"[..] && options.end.is_empty();
    let reason = if args.all {
        return Ok(options);
    } else if covers_all {
        "specify a range: START END, --prefix, or --all for all keys"
    } else if options.start.is_empty() && args.range.start.is_some() {
        "START is empty: to begin at the first key, use '\\0' with --escaped"
    } else if options.end.is_empty() && args.range.end.is_some() {
        "END is empty: to delete up to the last key, leave it out"
    } else {
        return Ok(options);
    };
    Err(Failure::Usage(reason.to_owned()))
}

/// Deletes after a confirmation.
pub(crate) async fn run(context: &mut Context, args: Args) -> Result<(), Failure> {
    let options = range(context, &args)?;
    let bound = |key: &[u8], unbounded: &str| match key {
        [] => unbounded.to_owned(),
        key => format!("'{}'", show(key)),
    };
    let from = bound(&options.start, "the first key");
    let to = match bound(&options.end, "") {
        end if end.is_empty() => " to the last key".to_owned(),
        end => format!(" to {end} (not included)"),
    };
    let space = context.space(None);
    let kind = if space == Space::Raw { "" } else { " transactional" };
    context.confirm(args.yes, &format!("This deletes all{kind} keys from {from}{to}."))?;
    let db = context.database().await?;
    progress::report("deleting the keys");
    delete_range(&db, space, &context.protection, options.clone()).await?;
    context.note_other_space(None, Wanted::Range(options)).await;
    Ok(())
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;
    use crate::options::GlobalOptions;

    #[derive(Debug, Parser)]
    struct Line {
        #[command(flatten)]
        global: GlobalOptions,
        #[command(flatten)]
        args: Args,
    }

    /// The range that a command line deletes, or the exit code.
    fn deleted(words: &[&str]) -> Result<(String, String), u8> {
        let line = Line::try_parse_from([&["del-range", "--yes"][..], words].concat());
        let Line { global, args } = line.expect("a valid command line");
        let options = range(&Context::new(global), &args).map_err(|failure| failure.code())?;
        Ok((show(&options.start), show(&options.end)))
    }

    #[test]
    fn all_keys_and_empty_arguments_are_refused() {
        for words in [
            &[][..],
            &["--prefix", ""],
            &["--escaped", "--prefix", "x''"],
            &["--hex", "--prefix", ""],
            &["", ""],
            &[""],
            &["--escaped", "\\0"],
            &["", "m"],
            &["a", ""],
        ] {
            assert_eq!(deleted(words), Err(2), "{words:?}");
        }
    }

    #[test]
    fn explicit_ranges_are_deleted() {
        let range = |start: &str, end: &str| Ok((start.to_owned(), end.to_owned()));
        assert_eq!(deleted(&["--all"]), range("", ""));
        assert_eq!(deleted(&["a", "m"]), range("a", "m"));
        assert_eq!(deleted(&["a"]), range("a", ""));
        assert_eq!(deleted(&["--escaped", "\\0", "m"]), range("\\0", "m"));
        assert_eq!(deleted(&["--prefix", "a"]), range("a", "b"));
    }

    #[test]
    fn a_bound_with_escapes_needs_an_option_that_says_how_it_is_meant() {
        assert_eq!(deleted(&[r"\xf0"]), Err(2));
        assert_eq!(deleted(&["a", "x'f0'"]), Err(2));
        assert_eq!(deleted(&["--escaped", r"\xf0"]), Ok((r"\xf0".to_owned(), String::new())));
        assert_eq!(deleted(&["--literal", r"\xf0"]), Ok((r"\\xf0".to_owned(), String::new())));
    }

    #[test]
    fn an_empty_address_does_not_select_another_cluster() {
        for (endpoints, expected) in [("", Err(2)), (",", Err(2)), ("host:2379", Ok(()))] {
            let line = Line::try_parse_from(["del-range", "--endpoints", endpoints, "--all"]);
            let context = Context::new(line.expect("a valid command line").global);
            let confirmed = context.confirm(true, "").map_err(|failure| failure.code());
            assert_eq!(confirmed, expected, "{endpoints:?}");
        }
    }
}

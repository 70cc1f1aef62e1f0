//! Splits a line of the shell or of a script into commands and words.
//!
//! Spaces separate words, `;` separates commands; both are literal within `"…"` and `'…'`. Within
//! `'…'` a backslash is an ordinary character. Elsewhere it keeps a quote, a space or `;` from
//! ending the word, and any other backslash stays in the word. With `--escaped`, those begin the
//! escapes that [`crate::escape`] parses later. `x'00ff'` is one word.
//!
//! `#` begins a comment at the start of a command, or as a word of its own with more text after it.
//! So `put color #fff` and `put sign #` have none, and `echo` prints all its words. Where a
//! write still needs a key or value, `#` is that argument. A comment ends with its line.

use std::str::Chars;

/// A word in the two forms in which keys and values are read.
#[derive(Clone, Debug, Default)]
struct Word {
    /// The form for `--escaped`, which [`crate::escape`] parses.
    escaped: String,
    /// The form as typed. It has every backslash, except one that keeps a quote, a space or
    /// `;` from ending the word.
    literal: String,
}

impl Word {
    /// Adds text that is the same in both forms.
    fn push(&mut self, text: &[char]) {
        self.escaped.extend(text);
        self.literal.extend(text);
    }

    /// Adds a backslash and the character after it.
    fn push_escape(&mut self, next: char, is_syntax: bool) {
        self.escaped.extend(['\\', next]);
        self.literal.extend((!is_syntax).then_some('\\').into_iter().chain([next]));
    }
}

/// The words of one command.
#[derive(Clone, Debug, Default)]
pub(crate) struct Words(Vec<Word>, Option<Comment>);

/// The text of a comment that follows the words of a command.
type Comment = String;

impl Words {
    /// The words of a command that cannot be split, regardless of quotes.
    pub(crate) fn unquoted(command: &str) -> Words {
        let word = |word: &str| Word { escaped: word.to_owned(), literal: word.to_owned() };
        Words(command.split_whitespace().map(word).collect(), None)
    }

    /// The arguments for `grammar`, with or without `--escaped`. A pasted `flotilla` or `$
    /// flotilla` is left out, and verbs are put into lower case.
    pub(crate) fn arguments(&self, grammar: &clap::Command, is_escaped: bool) -> Vec<String> {
        let form = |word: &Word| if is_escaped { &word.escaped } else { &word.literal }.clone();
        let mut words: Vec<String> = self.0.iter().map(form).collect();
        words.drain(..pasted_words(words.iter().map(String::as_str)));
        let mut command = grammar;
        for word in &mut words {
            let lower = word.to_ascii_lowercase();
            match command.find_subcommand(&lower) {
                _ if lower == "help" && std::ptr::eq(command, grammar) => {}
                Some(verb) => command = verb,
                None => break,
            }
            *word = lower;
        }
        words
    }

    /// Warns of a comment whose words the command could have taken as further keys.
    pub(crate) fn warn_of_comment(&self) {
        if let Some(comment) = self.ambiguous_comment() {
            crate::output::note(&format!(
                "warning: `#{comment}` is a comment; write '#' for a key, or `; #` for a comment"
            ));
        }
    }

    fn ambiguous_comment(&self) -> Option<&str> {
        let verb = self.0.first()?.escaped.to_ascii_lowercase();
        self.1.as_deref().filter(|_| ["del", "delete", "mget", "mput", "lock"].contains(&&*verb))
    }

    /// Whether a `#` after these words, followed by `rest`, begins a comment.
    fn is_comment(&self, rest: &str) -> bool {
        let Some(verb) = self.0.first() else { return true };
        let stands_alone = rest.starts_with(char::is_whitespace) && !rest.trim().is_empty();
        let arguments = self.0.len() - 1;
        let is_argument = match verb.escaped.to_ascii_lowercase().as_str() {
            // Without its END `#`, `del-range` would delete up to the last key.
            "echo" | "del-range" => true,
            "put" | "set" | "append" | "insert" => arguments < 2,
            "cas" => arguments < 3,
            "mput" => arguments == 0 || arguments % 2 == 1,
            _ => false,
        };
        stands_alone && !is_argument
    }
}

/// The number of words before the verb that belong to the system's shell: a prompt and this
/// program.
pub(crate) fn pasted_words<'a>(words: impl Iterator<Item = &'a str>) -> usize {
    let is_program = |word: &str| word.rsplit('/').next() == Some("flotilla");
    match words.take(2).collect::<Vec<_>>()[..] {
        ["$", program] if is_program(program) => 2,
        [program, ..] if is_program(program) => 1,
        _ => 0,
    }
}

/// The commands of a line; empty ones are omitted.
pub(crate) fn split(line: &str) -> Result<Vec<Words>, String> {
    let mut commands = Vec::new();
    let mut words = Words::default();
    let mut word: Option<Word> = None;
    let mut chars = line.chars();
    while let Some(c) = chars.next() {
        match c {
            c if c.is_whitespace() => words.0.extend(word.take()),
            ';' => {
                words.0.extend(word.take());
                commands.push(std::mem::take(&mut words));
            }
            '#' if word.is_none() && words.is_comment(chars.as_str()) => {
                let (comment, rest) =
                    chars.as_str().split_once('\n').unwrap_or((chars.as_str(), ""));
                words.1 = Some(comment.to_owned());
                chars = rest.chars();
                commands.push(std::mem::take(&mut words));
            }
            '\\' => match chars.next().ok_or("'\\' at the end of the line")? {
                // A pasted command continues on the next line.
                '\n' => {}
                next => {
                    let is_syntax = next.is_whitespace() || ";'\"".contains(next);
                    word.get_or_insert_default().push_escape(next, is_syntax);
                }
            },
            '\'' | '"' => quoted(&mut chars, c, word.get_or_insert_default())?,
            c => word.get_or_insert_default().push(&[c]),
        }
    }
    words.0.extend(word);
    commands.push(words);
    commands.retain(|words| !words.0.is_empty());
    Ok(commands)
}

/// Adds everything up to the closing quote to `word`. Within `"…"` a backslash escapes the quote.
fn quoted(chars: &mut Chars<'_>, quote: char, word: &mut Word) -> Result<(), String> {
    let is_hex = quote == '\'' && word.escaped == "x";
    let kept_quote: &[char] = if is_hex { &[quote] } else { &[] };
    word.push(kept_quote);
    while let Some(c) = chars.next() {
        match c {
            c if c == quote => {
                word.push(kept_quote);
                return Ok(());
            }
            '\\' if quote == '"' => {
                chars.next().into_iter().for_each(|next| word.push_escape(next, next == quote));
            }
            '\\' if !is_hex => word.push_escape(c, true),
            c => word.push(&[c]),
        }
    }
    Err(format!("missing closing {quote}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::escape::parse;

    fn words(line: &str) -> Vec<Vec<String>> {
        arguments(line, true)
    }

    fn arguments(line: &str, is_escaped: bool) -> Vec<Vec<String>> {
        let grammar = <crate::shell::Line as clap::CommandFactory>::command();
        split(line).unwrap().iter().map(|words| words.arguments(&grammar, is_escaped)).collect()
    }

    #[test]
    fn a_literal_word_keeps_its_backslashes() {
        let line = r#"put C:\temp\\ 'a\n' "b\n\"" c\ \;d x'00'"#;
        let expected = ["put", r"C:\temp\\", r"a\n", r#"b\n""#, "c ;d", "x'00'"];
        assert_eq!(arguments(line, false), [expected]);
    }

    #[test]
    fn comments_are_left_out_but_values_may_begin_with_their_sign() {
        assert_eq!(words("#it's; all"), Vec::<Vec<String>>::new());
        assert_eq!(words("get a # it's; b"), [["get", "a"]]);
        assert_eq!(words("get a; #b"), [["get", "a"]]);
        assert_eq!(words("put a #fff; put b # "), [["put", "a", "#fff"], ["put", "b", "#"]]);
        assert_eq!(words("put '#' a#; echo # b"), [["put", "#", "a#"], ["echo", "#", "b"]]);
    }

    #[test]
    fn a_comment_that_could_be_keys_is_reported() {
        let reported = |line| split(line).unwrap()[0].ambiguous_comment().map(str::to_owned);
        assert_eq!(reported("del a # b").as_deref(), Some(" b"));
        assert_eq!(reported("MPUT a 1 # 2\nget a").as_deref(), Some(" 2"));
        assert_eq!(["del a '#' b", "del a; # b", "put a 1 # b"].map(reported), [None, None, None]);
    }

    #[test]
    fn a_comment_ends_with_its_line() {
        assert_eq!(words("put a 1; # it's\nput b 2"), [["put", "a", "1"], ["put", "b", "2"]]);
        assert_eq!(words("get a # first\nget b"), [["get", "a"], ["get", "b"]]);
    }

    #[test]
    fn a_missing_argument_of_a_write_begins_no_comment() {
        assert_eq!(words("put a # ; put # 2 # b"), [["put", "a", "#"], ["put", "#", "2"]]);
        assert_eq!(words("del-range -y ! # -0"), [["del-range", "-y", "!", "#", "-0"]]);
        assert_eq!(words("put a # --ttl 1h"), [["put", "a", "#", "--ttl", "1h"]]);
        assert_eq!(words("mput a # b 2 # c"), [["mput", "a", "#", "b", "2"]]);
    }

    #[test]
    fn verbs_may_be_in_capitals_or_follow_the_name_of_the_program() {
        assert_eq!(words("SET GET Put"), [["set", "GET", "Put"]]);
        assert_eq!(words("HELP Region LS"), [["help", "region", "ls"]]);
        assert_eq!(words("$ flotilla GET \\\n  HELP"), [["get", "HELP"]]);
        assert_eq!(words("./flotilla get flotilla"), [["get", "flotilla"]]);
    }

    #[test]
    fn words_and_commands_are_separated() {
        assert_eq!(words("  put a 1; get a ;; "), [vec!["put", "a", "1"], vec!["get", "a"]]);
        assert_eq!(words(""), Vec::<Vec<String>>::new());
        assert_eq!(words("put a ''"), [["put", "a", ""]]);
    }

    #[test]
    fn quoted_and_escaped_keys_are_parsed() {
        let key = |line: &str| parse(&words(line)[0][1]).unwrap();
        assert_eq!(key("get 'a b;c'"), "a b;c");
        assert_eq!(key("get \"a b\""), "a b");
        assert_eq!(key("get a\\ b"), "a b");
        assert_eq!(key("get \\x00\\;"), &b"\x00;"[..]);
        assert_eq!(key("get 'a\\n'"), "a\\n");
        assert_eq!(key("get \"a\\n\\\"\""), "a\n\"");
    }

    #[test]
    fn a_hex_literal_is_one_word() {
        assert_eq!(words("get x'00ff'"), [["get", "x'00ff'"]]);
    }

    #[test]
    fn unclosed_quotes_and_escapes_are_errors() {
        assert_eq!(split("get 'a").unwrap_err(), "missing closing '");
        assert_eq!(split("get \"a").unwrap_err(), "missing closing \"");
        assert_eq!(split("get a\\").unwrap_err(), "'\\' at the end of the line");
    }
}

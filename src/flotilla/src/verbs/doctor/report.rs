//! Prints findings: paragraphs for a terminal, a line each for a pipe, or one JSON object.

use serde_json::{Value, json};

use super::facts::Facts;
use super::finding::{Finding, joined, quoted};
use super::rules::notes;
use crate::context::Context;
use crate::failure::Failure;
use crate::options::{GlobalOptions, OutputFormat};
use crate::output::{counted, note};
use crate::verbs::format;

const COLUMNS: [&str; 6] = ["rule", "what", "since", "why", "remedy", "next"];
const WIDTH_MAX: usize = 100;
/// The width of the labels of a paragraph.
const INDENT: usize = 10;

/// The findings, notes and gaps of one collection of facts.
pub(super) struct Report {
    pub(super) time_ms: u64,
    findings: Vec<Finding>,
    notes: Vec<String>,
    unchecked: Vec<String>,
}

/// The remedy and the next command, with flags that name the cluster. Without them, a command would
/// change whichever cluster is the default.
fn commands(finding: &Finding, flags: &str) -> (String, String) {
    let complete = |command: &str| match command.strip_prefix("flotilla ") {
        Some(verb) if !verb.starts_with("cert ") && !verb.ends_with("--help") => {
            format!("{command}{flags}")
        }
        _ => command.to_owned(),
    };
    let remedy = joined(finding.remedy.split('`').map(complete), "`");
    (remedy, complete(&format!("flotilla {}", finding.next)))
}

impl Report {
    pub(super) fn new(facts: &Facts, findings: Vec<Finding>) -> Report {
        Report {
            time_ms: facts.now_ms,
            findings,
            notes: notes(facts),
            unchecked: facts.unchecked(),
        }
    }

    fn since_ms(&self, finding: &Finding) -> Option<u64> {
        Some(self.time_ms.saturating_sub(finding.age_ms?))
    }

    /// `flags` are appended to commands.
    pub(super) fn json(&self, flags: &str) -> Value {
        let finding = |finding: &Finding| {
            let (remedy, next) = commands(finding, flags);
            json!({
                "rule": finding.rule.name(),
                "what": finding.what,
                "since": self.since_ms(finding).map(format::time),
                "age_ms": finding.age_ms.map(|ms| ms.to_string()),
                "why": finding.why,
                "remedy": remedy,
                "next": next,
                "title": finding.title(),
                "store": finding.store.map(|id| id.to_string()),
                "is_outage": finding.rule.is_outage(),
            })
        };
        json!({
            "healthy": self.findings.is_empty(),
            "findings": self.findings.iter().map(finding).collect::<Value>(),
            "notes": self.notes,
            "not_checked": self.unchecked,
        })
    }

    pub(super) fn print(&self, context: &Context, facts: &Facts) -> Result<(), Failure> {
        let flags = connection_flags(&context.options);
        let cells = |finding: &Finding| {
            let since = self.since_ms(finding).map(|ms| format::time_ago(ms, self.time_ms));
            let (Finding { rule, what, why, .. }, (remedy, next)) =
                (finding, commands(finding, &flags));
            let since = since.as_deref().unwrap_or("unknown");
            [rule.name(), what, since, why, &remedy, &next].map(format::line).to_vec()
        };
        let rows: Vec<_> = self.findings.iter().map(cells).collect();
        match context.output.format {
            OutputFormat::Json | OutputFormat::Jsonl => {
                return context.output.value(&self.json(&flags), "");
            }
            OutputFormat::Table => {
                let width = WIDTH_MAX.min(console::Term::stdout().size().1.into());
                for row in &rows {
                    context.output.value(&Value::Null, &paragraph(row, width))?;
                }
            }
            _ => context.output.rows(&COLUMNS, &rows)?,
        }
        if let (true, Ok(cluster)) = (rows.is_empty(), &facts.cluster) {
            note(&format!(
                "no findings in {}, {} and {}",
                counted(facts.schedulers.len(), "scheduler"),
                counted(cluster.stores.len(), "store"),
                counted(cluster.summary.status.regions.len(), "region")
            ));
        }
        self.notes.iter().for_each(|text| note(&format!("note: {}", format::line(text))));
        self.unchecked
            .iter()
            .for_each(|text| note(&format!("not checked: {}", format::line(text))));
        Ok(())
    }
}

/// Commands are not wrapped, so that they can be copied.
fn paragraph(cells: &[String], width: usize) -> String {
    let mut lines = vec![cells[0].clone()];
    for (label, cell) in COLUMNS.into_iter().zip(cells).skip(1) {
        let mut line = format!("  {label:0$}", INDENT - 3);
        let mut is_command = false;
        let is_break = |c| {
            is_command ^= c == '`';
            c == ' ' && !is_command
        };
        for word in cell.split(is_break) {
            let used = line.chars().count();
            if label != "next" && used >= INDENT && used + 1 + word.chars().count() > width {
                lines.push(std::mem::replace(&mut line, " ".repeat(INDENT - 1)));
            }
            line.extend([" ", word]);
        }
        lines.push(line);
    }
    lines.join("\n") + "\n"
}

/// The flags with which another command reaches the same cluster from the same environment.
fn connection_flags(options: &GlobalOptions) -> String {
    let flags = [
        ("endpoints", "FLOTILLA_ENDPOINTS", Some(options.endpoints.join(","))),
        ("ca-path", "FLOTILLA_CA_PATH", options.ca_path.clone()),
        ("cert-path", "FLOTILLA_CERT_PATH", options.cert_path.clone()),
        ("key-path", "FLOTILLA_KEY_PATH", options.key_path.clone()),
    ];
    let flag = |(name, variable, value): (&str, &str, Option<String>)| {
        let value = value.filter(|value| *value != std::env::var(variable).unwrap_or_default())?;
        Some(format!(" --{name}={}", quoted(&value)))
    };
    flags.into_iter().filter_map(flag).collect()
}

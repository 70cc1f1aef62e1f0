//! Prints findings: paragraphs for a terminal, a line each for a pipe, or one JSON object.

use serde_json::{Value, json};

use super::facts::Facts;
use super::finding::{Finding, counted, joined, quoted};
use crate::context::Context;
use crate::failure::Failure;
use crate::options::{GlobalOptions, OutputFormat};
use crate::output::note;
use crate::verbs::format;

const COLUMNS: [&str; 6] = ["rule", "what", "since", "why", "remedy", "next"];
const WIDTH_MAX: usize = 100;
/// The width of the labels of a paragraph.
const INDENT: usize = 10;

pub(super) fn print(
    context: &Context,
    facts: &Facts,
    findings: &[Finding],
    notes: &[String],
) -> Result<(), Failure> {
    let flags = connection_flags(&context.options);
    let complete = |command: &str| match command.strip_prefix("flotilla ") {
        Some(verb) if !verb.starts_with("cert ") && !verb.ends_with("--help") => {
            format!("{command}{flags}")
        }
        _ => command.to_owned(),
    };
    let next = |finding: &Finding| complete(&format!("flotilla {}", finding.next));
    // Without the flags, a command would change whichever cluster is the default.
    let remedy = |finding: &Finding| joined(finding.remedy.split('`').map(complete), "`");
    let since_ms = |finding: &Finding| Some(facts.now_ms.saturating_sub(finding.age_ms?));
    let cells = |finding: &Finding| {
        let since = since_ms(finding).map(|since_ms| format::time_ago(since_ms, facts.now_ms));
        let Finding { rule, what, why, .. } = finding;
        let since = since.as_deref().unwrap_or("unknown");
        [rule.name(), what, since, why, &remedy(finding), &next(finding)].map(format::line).to_vec()
    };
    let rows: Vec<_> = findings.iter().map(cells).collect();
    match context.output.format {
        OutputFormat::Json | OutputFormat::Jsonl => {
            let finding = |finding: &Finding| {
                json!({
                    "rule": finding.rule.name(),
                    "what": finding.what,
                    "since": since_ms(finding).map(format::time),
                    "age_ms": finding.age_ms.map(|ms| ms.to_string()),
                    "why": finding.why,
                    "remedy": remedy(finding),
                    "next": next(finding),
                })
            };
            let json = json!({
                "healthy": findings.is_empty(),
                "findings": findings.iter().map(finding).collect::<Value>(),
                "notes": notes,
                "not_checked": facts.unchecked(),
            });
            return context.output.value(&json, "");
        }
        OutputFormat::Table => {
            let width = WIDTH_MAX.min(console::Term::stdout().size().1.into());
            for row in &rows {
                context.output.value(&Value::Null, &paragraph(row, width))?;
            }
        }
        _ => context.output.rows(&COLUMNS, &rows)?,
    }
    if let (true, Ok(cluster)) = (findings.is_empty(), &facts.cluster) {
        note(&format!(
            "no findings in {}, {} and {}",
            counted(facts.schedulers.len(), "scheduler"),
            counted(cluster.stores.len(), "store"),
            counted(cluster.summary.status.regions.len(), "region")
        ));
    }
    notes.iter().for_each(|text| note(&format!("note: {}", format::line(text))));
    facts.unchecked().iter().for_each(|text| note(&format!("not checked: {}", format::line(text))));
    Ok(())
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

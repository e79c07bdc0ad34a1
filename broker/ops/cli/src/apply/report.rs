//! The output of `mainstem apply`: the plan, the progress and the outcome, as text or as one JSON object.

use std::collections::HashSet;
use std::io::{BufWriter, Write};
use std::time::Duration;

use anyhow::Result;
use indicatif::ProgressBar;
use mainstem_declarations::field::Location;
use mainstem_declarations::plan::{ChangeAction, Difference, Plan, PlanMessage, PlannedChange};
use mainstem_declarations::yaml::inline;
use serde::Serialize;
use serde_json::Value;

use crate::{errln, escape, output, print};

/// The number of errors, and of warnings, that are printed as text.
const MAX_MESSAGES: usize = 50;

#[derive(Default, Serialize)]
pub(super) struct Report {
    pub(super) changes: Vec<Step>,
    unchanged: usize,
    pub(super) warnings: Vec<String>,
    pub(super) errors: Vec<String>,
    #[serde(skip)]
    as_json: bool,
}

#[derive(Serialize)]
pub(super) struct Step {
    #[serde(flatten)]
    pub(super) change: PlannedChange,
    pub(super) status: Status,
    pub(super) error: Option<String>,
    #[serde(skip)]
    location: Option<Location>,
}

#[derive(PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Status {
    Planned,
    Done,
    Failed,
}

impl Step {
    /// Prefixes a message with the resource, and its position in the files.
    pub(super) fn describe(&self, text: &str) -> String {
        locate(
            self.location.as_ref(),
            format!("{}: {text}", self.change.kind.named(&self.change.name)),
        )
    }
}

impl Report {
    pub(super) fn new(as_json: bool) -> Self {
        Self {
            as_json,
            ..Self::default()
        }
    }

    pub(super) fn show_plan(&mut self, plan: Plan, locations: &[Location]) -> Result<()> {
        let location = |index: Option<usize>| locations.get(index?);
        let describe = |message: PlanMessage| locate(location(message.index), message.text);
        self.warnings.extend(plan.warnings.into_iter().map(describe));
        self.errors.extend(plan.errors.into_iter().map(describe));
        self.unchanged = plan.unchanged;
        for change in plan.changes {
            let location = location(change.index).cloned();
            self.changes.push(Step {
                change,
                status: Status::Planned,
                error: None,
                location,
            });
        }
        if self.as_json {
            return Ok(());
        }
        let mut out = BufWriter::new(output::stdout());
        for step in &self.changes {
            write_change(&mut out, &step.change)?;
        }
        let [created, updated, released] =
            [ChangeAction::Create, ChangeAction::Update, ChangeAction::Release].map(|action| {
                self.changes
                    .iter()
                    .filter(|step| step.change.action == action)
                    .count()
            });
        let deleted = self.changes.len() - created - updated - released;
        let releases = if released > 0 {
            format!("{released} to release, ")
        } else {
            String::new()
        };
        if self.errors.is_empty() {
            writeln!(
                out,
                "Plan: {created} to create, {updated} to update, {deleted} to delete, {releases}{} unchanged.",
                self.unchanged
            )?;
        } else {
            writeln!(out, "The plan has errors, so nothing was changed.")?;
        }
        Ok(out.flush()?)
    }

    pub(super) fn show_outcome(&mut self) -> Result<()> {
        for step in &self.changes {
            self.errors
                .extend(step.error.as_ref().map(|error| step.describe(error)));
        }
        if !self.as_json {
            let done = self
                .changes
                .iter()
                .filter(|step| step.status == Status::Done)
                .count();
            let all = print::count(self.changes.len() as u64, "change", "changes");
            writeln!(output::stdout(), "Applied {done} of {all}.")?;
        }
        Ok(())
    }

    /// Prints the warnings and errors, and the JSON object if that was requested.
    pub(super) fn finish(mut self) -> Result<()> {
        // A change repeats the warnings of its plan.
        let mut seen = HashSet::new();
        self.warnings.retain(|warning| seen.insert(warning.clone()));
        for (level, messages) in [("warning", &self.warnings), ("error", &self.errors)] {
            for message in messages.iter().take(MAX_MESSAGES) {
                errln!("{level}: {}", escape::text(message));
            }
            if messages.len() > MAX_MESSAGES {
                errln!(
                    "{level}: and {} more, which --json lists",
                    messages.len() - MAX_MESSAGES
                );
            }
        }
        if self.as_json {
            print::json(&self)?;
        }
        Ok(())
    }
}

fn locate(location: Option<&Location>, text: String) -> String {
    match location {
        Some(location) => location.error(text).to_string(),
        None => text,
    }
}

fn write_change(out: &mut impl Write, change: &PlannedChange) -> Result<()> {
    let action = match change.action {
        ChangeAction::Create => "+ create",
        ChangeAction::Update => "~ update",
        ChangeAction::Delete => "- delete",
        ChangeAction::Forget => "- forget the already deleted",
        ChangeAction::Release => "~ release",
    };
    let account = change
        .account
        .as_ref()
        .map(|name| format!(" in account {}", escape::text(name)));
    writeln!(
        out,
        "{action} {} {}{}",
        change.kind,
        escape::text(&change.name),
        account.unwrap_or_default()
    )?;
    for Difference { key, from, to } in change.diff.iter().filter(|difference| difference.key != "name") {
        let key = escape::text(key);
        match (from, to) {
            _ if change.action == ChangeAction::Create => writeln!(out, "    {key}: {}", inline(to))?,
            (Value::String(from), Value::String(to)) if to.contains('\n') => {
                writeln!(out, "    {key}:")?;
                write_changed_lines(out, from, to)?;
            }
            (Value::Null, _) => writeln!(out, "  + {key}: {}", inline(to))?,
            (_, Value::Null) => writeln!(out, "  - {key}: {}", inline(from))?,
            _ => writeln!(out, "    {key}: {} -> {}", inline(from), inline(to))?,
        }
    }
    for reason in &change.data_loss {
        writeln!(out, "  ! can delete messages: {}", escape::text(reason))?;
    }
    Ok(())
}

/// Writes the lines of two texts, except those at the start and the end that they have in common.
fn write_changed_lines(out: &mut impl Write, from: &str, to: &str) -> Result<()> {
    let start = from
        .lines()
        .zip(to.lines())
        .take_while(|(from, to)| from == to)
        .count();
    let [mut from, mut to] = [from, to].map(|text| Vec::from_iter(text.lines().skip(start)));
    while !from.is_empty() && from.last() == to.last() {
        from.pop();
        to.pop();
    }
    for (sign, lines) in [('-', from), ('+', to)] {
        for line in lines {
            writeln!(out, "      {sign} {}", escape::text(line))?;
        }
    }
    Ok(())
}

/// Shows a spinner until it is dropped, if standard error is a terminal.
pub(super) fn spinner(message: &'static str) -> ProgressBar {
    let spinner = ProgressBar::new_spinner().with_message(message);
    spinner.enable_steady_tick(Duration::from_millis(100));
    spinner
}

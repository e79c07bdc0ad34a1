//! `mainstem apply` and `mainstem export`, which keep a broker's resources in YAML files.

mod execute;
mod report;

use std::path::PathBuf;

use anyhow::{Result, ensure};
use clap::Args;
use hyper::Method;
use mainstem_declarations::files::{Files, json_schema};
use mainstem_declarations::plan::{Plan, PlanRequest, ResourceExport};
use mainstem_declarations::yaml;

use self::report::Report;
use crate::admin::warn;
use crate::exit::{Exit, Failure};
use crate::http::Unreachable;
use crate::identity::api::{Api, ApiArgs, Route};
use crate::{describe, output, print};

#[derive(Debug, Args)]
#[command(
    after_help = "Exit codes: 0 done, 2 drift (--check), 69 broker unreachable, 78 invalid files, 1 any other failure."
)]
pub struct Apply {
    /// YAML file, directory of such files, or - for standard input; repeatable
    #[arg(short = 'f', long = "file", value_name = "path", num_args = 1.., required_unless_present = "schema")]
    files: Vec<PathBuf>,
    /// Name under which the broker remembers what these files create [default: default]
    #[arg(long, value_name = "name")]
    set: Option<String>,
    /// Delete what the set created and the files no longer declare
    #[arg(long, requires = "set")]
    prune: bool,
    /// Remove from the set what the files no longer declare, without deleting it
    #[arg(long, requires = "set", conflicts_with = "prune")]
    release: bool,
    /// Move the declared resources of another set to this one; repeatable
    #[arg(long, value_name = "set")]
    take_over_from: Vec<String>,
    /// Allow changes that can delete messages, such as a lower limit or a pruned queue
    #[arg(long)]
    allow_data_loss: bool,
    /// Print the plan, and change nothing
    #[arg(long)]
    dry_run: bool,
    /// Like --dry-run, and exit with 2 if the broker differs from the files, whichever set their resources belong to
    #[arg(long)]
    check: bool,
    /// Print the JSON Schema of the files, for editors
    #[arg(long, conflicts_with = "files")]
    schema: bool,
    #[command(flatten)]
    api: ApiArgs,
}

#[derive(Debug, Args)]
#[command(mut_arg("account", |arg| arg.help("Account to export [default: all that the user has access to]")))]
pub struct Export {
    #[command(flatten)]
    api: ApiArgs,
}

impl Apply {
    pub(crate) async fn run(&self) -> Result<Exit, Failure> {
        if self.schema {
            return output::print(&json_schema()).map(|()| Exit::Ok);
        }
        let mut report = Report::new(self.api.json);
        let exit = self.plan_and_apply(&mut report).await.unwrap_or_else(|error| {
            report.errors.push(describe(&error));
            if error.is::<Unreachable>() {
                Exit::Unavailable
            } else {
                Exit::General
            }
        });
        report
            .finish()
            .map_err(|error| Failure::new(Exit::IoError, describe(&error)))?;
        Ok(exit)
    }

    async fn plan_and_apply(&self, report: &mut Report) -> Result<Exit> {
        let mut files = Files::default();
        for path in &self.files {
            files.add_path(path);
        }
        report.warnings = files.warnings;
        report.errors = files.errors;
        // An empty input is more likely a failed checkout or template than a wish to delete what it declared.
        for gap in files.gaps {
            if self.prune || self.release {
                report.errors.push(format!(
                    "{gap}, so the set may be incomplete; to declare nothing, use a file that contains {{}}"
                ));
            } else {
                report.warnings.push(gap);
            }
        }
        if !report.errors.is_empty() {
            return Ok(Exit::Config);
        }

        let api = Api::new(&self.api)?;
        let request = PlanRequest {
            set: self.set.clone().unwrap_or_else(|| "default".to_owned()),
            prune: self.prune,
            release: self.release,
            take_over_from: if self.check {
                Vec::new()
            } else {
                self.take_over_from.clone()
            },
            resources: files.resources,
        };
        let spinner = report::spinner("Planning");
        let mut plan: Plan = api
            .send(Method::POST, &Route::new(&["apply", "plan"]), &request)
            .await?;
        drop(spinner);
        if self.check {
            plan.errors.retain(|error| error.other_set.is_none());
        }
        report.show_plan(plan, &files.locations)?;
        if !report.errors.is_empty() {
            return Ok(Exit::General);
        }
        if self.check && !report.changes.is_empty() {
            return Ok(Exit::Drift);
        }
        if self.dry_run || report.changes.is_empty() {
            return Ok(Exit::Ok);
        }
        ensure!(
            self.allow_data_loss || report.changes.iter().all(|step| step.change.data_loss.is_empty()),
            "nothing was changed, because the plan can delete messages: add --allow-data-loss to accept that"
        );
        let outcome = execute::run(&api, &request, self.allow_data_loss, report).await;
        report.show_outcome()?;
        outcome.map(|()| Exit::Ok)
    }
}

impl Export {
    pub(crate) async fn run(&self) -> Result<()> {
        let api = Api::new(&self.api)?;
        let route = Route::new(&["export"]).with("all_accounts", Some(api.account().is_none()));
        let spinner = report::spinner("Exporting");
        let export: ResourceExport = api.get(&route).await?;
        drop(spinner);
        for warning in &export.warnings {
            warn(warning);
        }
        if api.as_json() {
            return print::json(&export);
        }
        Ok(output::print(&yaml::write(&export.resources))?)
    }
}

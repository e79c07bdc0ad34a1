//! Sends the changes of a plan to the broker, one at a time.

use anyhow::{Result, bail};
use hyper::Method;
use indicatif::ProgressBar;
use mainstem_declarations::ResourceKind;
use mainstem_declarations::plan::{ChangeAction, ChangeRequest, ChangeResponse, PlanRequest};

use super::report::{Report, Status};
use crate::describe;
use crate::http::Unreachable;
use crate::identity::api::{Api, Refusal, Route};

/// Makes the report's changes, and records the status of each.
///
/// A refused change is repeated while others succeed, because it may need one of them: a schema needs its references, and a
/// stream may take over another's subject. A kind is finished before the next one begins, and deletions come last, so that a
/// route is never removed before its replacement exists.
pub(super) async fn run(
    api: &Api,
    plan: &PlanRequest,
    allow_data_loss: bool,
    report: &mut Report,
) -> Result<()> {
    let route = Route::new(&["apply", "change"]);
    let progress = ProgressBar::new(report.changes.len() as u64);
    let stages = report.changes.chunk_by_mut(|one, next| {
        stage_of(one.change.kind) == stage_of(next.change.kind)
            && (one.change.action == ChangeAction::Delete) == (next.change.action == ChangeAction::Delete)
            && !next.change.ends_login
    });
    for stage in stages {
        while stage.iter().any(|step| step.status != Status::Done) {
            let done = progress.position();
            for step in stage.iter_mut().filter(|step| step.status != Status::Done) {
                let mut change = step.change.clone();
                if let Some(declared) = change.index.and_then(|index| plan.resources.get(index)) {
                    change.settings = declared.settings.clone();
                }
                let request = ChangeRequest {
                    set: plan.set.clone(),
                    allow_data_loss,
                    change,
                };
                match api.send(Method::POST, &route, &request).await {
                    Ok(ChangeResponse { warnings }) => {
                        step.status = Status::Done;
                        step.error = None;
                        report
                            .warnings
                            .extend(warnings.iter().map(|warning| step.describe(warning)));
                        progress.inc(1);
                    }
                    Err(error) => {
                        step.status = Status::Failed;
                        step.error = Some(describe(&error));
                        if !matches!(
                            error.downcast_ref(),
                            Some(Refusal {
                                status: 400 | 404 | 409,
                                ..
                            })
                        ) {
                            if error.is::<Unreachable>() {
                                return Err(error);
                            }
                            bail!("stopped before the remaining changes");
                        }
                    }
                }
            }
            if progress.position() == done {
                bail!("stopped, because the broker refused a change");
            }
        }
    }
    Ok(())
}

/// Streams and their consumers change together, because a stream's limits can be lowered only after its consumers' are.
fn stage_of(kind: ResourceKind) -> ResourceKind {
    match kind {
        ResourceKind::Bucket | ResourceKind::Consumer => ResourceKind::Stream,
        other => other,
    }
}

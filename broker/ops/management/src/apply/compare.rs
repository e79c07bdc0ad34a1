//! Compares a declaration with the broker's resource, both for the plan and again just before the change.

use mainstem_declarations::plan::{Difference, diff};
use serde_json::Value;

use super::handler::{Assessment, Context, Existing, Operations, Untyped};
use super::routes::SUSPENDED_KEY;
use crate::{Kind, Result};

pub(super) struct Comparison {
    /// The declared settings in the broker's normal form, with their secrets.
    pub(super) settings: Value,
    /// The differences from the current settings, or from the defaults for a new resource.
    pub(super) diff: Vec<Difference>,
    pub(super) assessment: Assessment,
}

impl Operations {
    /// Compares declared settings with the current ones. There is no context in an account that does not exist yet.
    ///
    /// # Errors
    /// The broker cannot make this change in place.
    pub(super) async fn compare(
        &self,
        context: Option<Context<'_>>,
        mut settings: Value,
        current: Option<&Existing<Untyped>>,
    ) -> Result<Comparison> {
        let section = &self.section;
        let before = current.map(|current| &current.declaration.settings);
        let assessment = match context {
            Some(context) => (self.assess)(&mut settings, context, before).await?,
            None => Assessment::default(),
        };
        let mut differences = Vec::new();
        if before != Some(&settings) {
            let before = before.cloned().unwrap_or_else(section.defaults);
            differences = diff(
                &section.without_secrets(before),
                &section.without_secrets(settings.clone()),
            );
        }
        differences.extend(assessment.changed_secrets.iter().map(|key| Difference {
            key: (*key).to_owned(),
            from: Value::Null,
            to: "hidden".into(),
        }));
        if let Some(current) = current {
            self.check_mutable(current, &differences)?;
            for (key, is_set) in [
                ("interrupted", current.is_unfinished),
                (SUSPENDED_KEY, current.is_suspended),
            ] {
                differences.extend(is_set.then(|| Difference {
                    key: key.to_owned(),
                    from: true.into(),
                    to: false.into(),
                }));
            }
        }
        Ok(Comparison {
            settings,
            diff: differences,
            assessment,
        })
    }

    fn check_mutable(&self, current: &Existing<Untyped>, differences: &[Difference]) -> Result<()> {
        for Difference { key, from, to } in differences {
            if current.is_read_only {
                return Err(
                    Kind::Conflict.with(format!("{key} can be changed only in the broker's configuration"))
                );
            }
            if self.immutable.contains(&key.split('.').next().unwrap_or(key)) {
                return Err(Kind::Conflict.with(format!(
                    "{key} cannot change in place, from {from} to {to}: keep the value, or use a new name"
                )));
            }
        }
        Ok(())
    }
}

//! The settings of Kafka share groups. As a resource, a group exists while it has settings, whatever its members and progress.

use std::collections::BTreeMap;

use mainstem_core::reserved;
use mainstem_declarations::kinds::group::Group;
use wire_kafka::ErrorCode;

use crate::apply::handler::{Assessment, Context, Existing, Handler};
use crate::{Kind, Result, version};

/// The prefix of the settings that the broker accepts only once the dead-letter topic is ready.
const DEAD_LETTER_PREFIX: &str = "errors.deadletterqueue.";

impl Handler for Group {
    async fn list(context: Context<'_>) -> Result<Vec<Existing<Self>>> {
        let store = context.service.store()?;
        let scope = store.topics.scope(context.actor.principal());
        let mut groups = Vec::new();
        for name in scope.configured_groups().await? {
            groups.push(read(context, &name).await?);
        }
        Ok(groups)
    }

    /// A declaration without settings needs no creation, so it always finds its group.
    async fn get(&self, context: Context<'_>) -> Result<Option<Existing<Self>>> {
        let found = read(context, &self.name).await?;
        let exists = !found.declaration.config.is_empty() || self.config.is_empty();
        Ok(exists.then_some(found))
    }

    async fn assess(
        &mut self,
        Context { service, actor }: Context<'_>,
        current: Option<&Self>,
    ) -> Result<Assessment> {
        self.config = self
            .normalized_config()
            .map_err(|error| Kind::Invalid.with(error))?;
        if current == Some(self) {
            return Ok(Assessment::default());
        }
        let store = service.store()?;
        let scope = store.topics.scope(actor.principal());
        if !scope.may_configure_group(&self.name) {
            return Err(ErrorCode::GROUP_AUTHORIZATION_FAILED.into());
        }
        // Asking the coordinator would create its stream, and a plan changes nothing.
        if store
            .streams
            .find(scope.account(), reserved::KAFKA_OFFSETS)
            .is_ok()
        {
            let mut settings = difference(&self.config, current);
            // The planner checks the dead-letter topic, which the same run may create.
            settings.retain(|(name, _)| !name.starts_with(DEAD_LETTER_PREFIX));
            scope.configure_group(&self.name, settings, false, true).await?;
        }
        Ok(Assessment::default())
    }

    async fn write(&self, Context { service, actor }: Context<'_>, current: Option<&Self>) -> Result<()> {
        service
            .configure_group(actor, &self.name, difference(&self.config, current))
            .await
    }

    async fn resume(&self, context: Context<'_>, current: Option<&Self>) -> Result<()> {
        // Settings that seem to be new are written.
        let mut current = current.cloned().unwrap_or_default();
        current
            .config
            .retain(|name, _| !(name.starts_with(DEAD_LETTER_PREFIX) && self.config.contains_key(name)));
        self.write(context, Some(&current)).await
    }

    /// Restores the default settings. The group's progress stays.
    async fn delete(&self, Context { service, actor }: Context<'_>) -> Result<()> {
        service
            .configure_group(actor, &self.name, difference(&BTreeMap::new(), Some(self)))
            .await
    }
}

/// The update from `current` to `wanted`. It leaves out unchanged settings, so that the dead letters keep their owner.
fn difference(wanted: &BTreeMap<String, String>, current: Option<&Group>) -> Vec<(String, Option<String>)> {
    let mut unwanted = current.map(|group| group.config.clone()).unwrap_or_default();
    let mut settings = Vec::new();
    for (name, value) in wanted {
        if unwanted.remove(name).as_ref() != Some(value) {
            settings.push((name.clone(), Some(value.clone())));
        }
    }
    settings.extend(unwanted.into_keys().map(|name| (name, None)));
    settings
}

async fn read(Context { service, actor }: Context<'_>, name: &str) -> Result<Existing<Group>> {
    let store = service.store()?;
    let settings = store.topics.scope(actor.principal()).group_settings(name).await?;
    let version = version::of_json(&settings.values);
    let declaration = Group {
        name: name.to_owned(),
        config: settings.values,
    };
    Ok(Existing::new(declaration, version, settings.incarnation))
}

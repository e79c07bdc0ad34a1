//! Kafka topics and their routes.

use std::collections::BTreeMap;

use mainstem_auth::Actor;
use mainstem_declarations::kinds::topic::Topic;
use mainstem_streams::config::StreamConfig;
use mainstem_topics::error::Refused;
use mainstem_topics::settings::{self, preview};
use mainstem_topics::{TopicSpec, partitions_of, stream_of};
use wire_kafka::ErrorCode;

use crate::apply::handler::{Assessment, Context, Existing, Handler};
use crate::catalog::EntryClass;
use crate::topics::overrides;
use crate::{DataLossGuard, Kind, Result, Store, version};

const ROUTE_SETTINGS: [&str; 2] = ["mainstem.from", "mainstem.to"];

impl Handler for Topic {
    const IMMUTABLE: &[&str] = &["replicas"];

    async fn list(Context { service, actor }: Context<'_>) -> Result<Vec<Existing<Self>>> {
        let store = service.store()?;
        let mut topics = Vec::new();
        for entry in &service.catalog(&store, &actor.account().name).await.entries {
            tokio::task::coop::consume_budget().await;
            if entry.class == EntryClass::Topic {
                topics.extend(existing(&store, actor, &entry.name));
            }
        }
        Ok(topics)
    }

    async fn get(&self, Context { service, actor }: Context<'_>) -> Result<Option<Existing<Self>>> {
        Ok(existing(&*service.store()?, actor, &self.name))
    }

    async fn assess(
        &mut self,
        Context { service, actor }: Context<'_>,
        current: Option<&Self>,
    ) -> Result<Assessment> {
        let store = service.store()?;
        let scope = store.topics.scope(actor.principal());
        let mut assessment = Assessment::default();
        let Some((current, before)) = current.zip(scope.topic(&self.name)) else {
            check(
                scope.create_topic(&self.spec(), true).await.map(drop),
                &mut assessment,
            )?;
            let default = store.streams.default_replicas();
            self.replicas = match self.replicas {
                Some(1) if default == 1 => None,
                Some(2) if default == 3 => Some(3),
                other => other,
            };
            let after = preview::created(self.spec().settings)?;
            self.config = own_settings(&after);
            assessment
                .warnings
                .extend(settings::warning(&after, store.streams.has_bucket()));
            return Ok(assessment);
        };
        self.partitions = self.partitions.or(current.partitions);
        // A topic that is created with a factor of 2 or 3 gets three replicas once there are three nodes.
        let replicas = before.config.num_replicas.max(1) as i16;
        if self
            .replicas
            .is_none_or(|wanted| wanted == replicas || matches!([wanted, replicas], [2 | 3, 2 | 3]))
        {
            self.replicas = current.replicas;
        }
        if self == current {
            return Ok(assessment);
        }
        let after = preview::changed(&before.config, difference(self, current).settings)?;
        self.config = own_settings(&after);
        let change = difference(self, current);
        if !change.settings.is_empty() {
            check(
                scope
                    .configure_topic(&self.name, change.settings, false, true)
                    .await,
                &mut assessment,
            )?;
            assessment.data_loss = preview::data_loss(&before.config, &after);
            assessment
                .warnings
                .extend(settings::warning(&after, store.streams.has_bucket()));
        }
        if let Some(partitions) = change.partitions {
            check(
                scope.grow_topic(&self.name, partitions, true).await,
                &mut assessment,
            )?;
            assessment
                .warnings
                .push("with more partitions, a key's new records can go to another partition".into());
        }
        Ok(assessment)
    }

    async fn assess_deletion(&self, _: Context<'_>) -> Result<Assessment> {
        Ok(Assessment {
            data_loss: vec!["the topic's records are deleted".into()],
            ..Assessment::default()
        })
    }

    async fn write(&self, Context { service, actor }: Context<'_>, current: Option<&Self>) -> Result<()> {
        match current {
            Some(current) => {
                service
                    .update_topic(actor, &difference(self, current), DataLossGuard::OFF)
                    .await
            }
            None => service.create_topic_from(actor, &self.spec()).await,
        }
    }

    async fn resume(&self, context: Context<'_>, current: Option<&Self>) -> Result<()> {
        // Settings that seem to be new are written. The topic service keeps the owner of one that the actor may not set.
        let mut current = current.cloned().unwrap_or_default();
        current
            .config
            .retain(|name, _| !(ROUTE_SETTINGS.contains(&name.as_str()) && self.config.contains_key(name)));
        self.write(context, Some(&current)).await
    }

    async fn delete(&self, Context { service, actor }: Context<'_>) -> Result<()> {
        service.delete_topic(actor, &self.name).await
    }
}

/// Handles the outcome of a validation. An account's limit is only a warning, because the same run may raise it.
fn check(outcome: Result<(), Refused>, assessment: &mut Assessment) -> Result<()> {
    match outcome {
        Err((ErrorCode::POLICY_VIOLATION, reason)) => assessment.warnings.push(reason),
        Err((ErrorCode::TOPIC_ALREADY_EXISTS, _)) => {
            return Err(Kind::Conflict.with("a stream has this name"));
        }
        other => other?,
    }
    Ok(())
}

/// The update from `current` to `wanted`. It leaves out unchanged settings, so that a route keeps its owner.
fn difference<'a>(wanted: &'a Topic, current: &Topic) -> TopicSpec<'a> {
    let mut spec = wanted.spec();
    spec.settings
        .retain(|(name, _)| wanted.config.get(name) != current.config.get(name));
    let removed = current
        .config
        .keys()
        .filter(|name| !wanted.config.contains_key(*name));
    spec.settings.extend(removed.map(|name| (name.clone(), None)));
    if wanted.partitions == current.partitions {
        spec.partitions = None;
    }
    spec
}

fn own_settings(config: &StreamConfig) -> BTreeMap<String, String> {
    overrides(config)
        .filter_map(|(name, value)| Some((name, value?)))
        .collect()
}

fn existing(store: &Store, actor: &Actor, name: &str) -> Option<Existing<Topic>> {
    let scope = store.topics.scope(actor.principal());
    let topic = scope.topic(name)?;
    let stream = store.streams.definition(scope.account(), &stream_of(name, 0))?;
    let config = &stream.config;
    if EntryClass::of(config) != EntryClass::Topic || !scope.may_see(&topic) {
        return None;
    }
    let mut declaration = Topic {
        name: name.to_owned(),
        partitions: Some(partitions_of(config) as i32),
        replicas: None,
        config: own_settings(config),
    };
    // A single node had no choice, so its export leaves the choice to the broker that applies it.
    if config.num_replicas > 1 || store.streams.default_replicas() > 1 {
        declaration.replicas = Some(config.num_replicas.max(1) as i16);
    }
    let mut found = Existing::new(declaration, version::stream(&stream), stream.id.0);
    found.is_unfinished = scope.is_unfinished(&topic);
    if !config.subjects.is_empty() || config.max_msgs > 0 || config.sealed {
        found
            .omissions
            .push("settings that were made through the JetStream API".into());
    }
    Some(found)
}

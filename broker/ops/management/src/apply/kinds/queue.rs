//! Queues.

use mainstem_declarations::kinds::queue::Queue;
use mainstem_exchanges::is_reserved;
use mainstem_queues::{
    Arguments, Lifetime, collected_topics, permissions, queue_of, stream_name_of, unknown_arguments,
};
use mainstem_streams::StreamDefinition;
use mainstem_streams::config::StreamConfig;

use crate::apply::handler::{Assessment, Context, Existing, Handler};
use crate::model::NewQueue;
use crate::queues::queue_from_config;
use crate::{Kind, Result, version};

const TYPE: &str = "x-queue-type";
const CLASSIC: &str = "classic";

impl Handler for Queue {
    const IMMUTABLE: &[&str] = &["durable", "auto_delete", "arguments"];

    async fn list(Context { service, actor }: Context<'_>) -> Result<Vec<Existing<Self>>> {
        let store = service.store()?;
        let default_type = store.queues.default_queue_type(&actor.account().name);
        let catalog = service.catalog(&store, &actor.account().name).await;
        let queues = catalog
            .entries
            .iter()
            .filter(|entry| is_declarable(&entry.stream.config));
        Ok(queues
            .map(|entry| existing(&entry.stream, default_type))
            .collect())
    }

    async fn get(&self, Context { service, actor }: Context<'_>) -> Result<Option<Existing<Self>>> {
        let store = service.store()?;
        let account = &actor.account().name;
        let stream = store.streams.definition(account, &stream_name_of(&self.name));
        Ok(stream
            .filter(|stream| is_declarable(&stream.config))
            .map(|stream| existing(&stream, store.queues.default_queue_type(account))))
    }

    async fn assess(
        &mut self,
        Context { service, actor }: Context<'_>,
        current: Option<&Self>,
    ) -> Result<Assessment> {
        let store = service.store()?;
        let account = &actor.account().name;
        let request = self.request().map_err(|error| Kind::Invalid.with(error))?;
        let arguments = if current.is_some() {
            request.arguments.unwrap_or_default()
        } else {
            permissions::declare_queue(actor.principal(), &request)?;
            let taken = store.streams.config(account, &stream_name_of(&self.name));
            if taken.is_some_and(|config| !is_declarable(&config)) {
                return Err(Kind::Conflict.with("an exclusive queue or a subscription has this name"));
            }
            store
                .queues
                .typed_arguments(account, &request)
                .map_err(|error| Kind::Invalid.with(error))?
        };
        // Storing a value can change its form, so compare the arguments as they would be read back.
        let stored = Arguments::from_metadata(&arguments.to_metadata());
        let has_type = self.arguments.contains_key(TYPE);
        self.arguments = stored
            .iter()
            .flat_map(Arguments::iter)
            .map(|(name, value)| (name.to_owned(), value.into()))
            .collect();
        // The account's default type may have changed since the queue was created, so an omitted type stays.
        if !has_type && let Some(kind) = current.and_then(|current| current.arguments.get(TYPE)) {
            self.arguments.insert(TYPE.into(), kind.clone());
        }
        omit_default_type(self, store.queues.default_queue_type(account));
        Ok(Assessment::default())
    }

    async fn assess_deletion(&self, _: Context<'_>) -> Result<Assessment> {
        Ok(Assessment {
            data_loss: vec!["the queue's messages are deleted".into()],
            ..Assessment::default()
        })
    }

    async fn write(&self, Context { service, actor }: Context<'_>, _: Option<&Self>) -> Result<()> {
        let Self {
            name,
            durable,
            auto_delete,
            arguments,
        } = self.clone();
        service
            .create_queue(
                actor,
                &NewQueue {
                    name,
                    durable,
                    auto_delete,
                    arguments,
                },
            )
            .await
    }

    async fn delete(&self, Context { service, actor }: Context<'_>) -> Result<()> {
        service
            .delete_queue(actor, &self.name, false, false)
            .await
            .map(drop)
    }
}

/// Whether the stream is a queue that belongs neither to the broker, nor to a connection or a subscription.
pub(super) fn is_declarable(config: &StreamConfig) -> bool {
    queue_of(&config.name).is_some_and(|name| !is_reserved(&name))
        && Lifetime::from_metadata(&config.metadata).owner.is_none()
        && collected_topics(config).is_empty()
}

fn existing(stream: &StreamDefinition, default_type: &str) -> Existing<Queue> {
    let shown = queue_from_config(&stream.config);
    let mut queue = Queue {
        name: shown.name,
        durable: shown.durable,
        auto_delete: shown.auto_delete,
        arguments: shown.arguments,
    };
    queue.arguments.retain(|name, _| Arguments::is_known(name));
    queue.arguments.insert(TYPE.into(), shown.kind.into());
    omit_default_type(&mut queue, default_type);
    let unknown = unknown_arguments(&stream.config.metadata).into_keys();
    Existing {
        omissions: unknown
            .map(|name| format!("the unknown argument {name:?}"))
            .collect(),
        ..Existing::new(queue, version::queue(stream), stream.id.0)
    }
}

/// Removes the type if both this account and a new one would choose it.
fn omit_default_type(queue: &mut Queue, default_type: &str) {
    if default_type == CLASSIC && queue.arguments.get(TYPE).is_some_and(|kind| kind == CLASSIC) {
        queue.arguments.remove(TYPE);
    }
}

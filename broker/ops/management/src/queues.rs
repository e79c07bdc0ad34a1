//! Queues and virtual hosts.

use mainstem_auth::Actor;
use mainstem_core::auth::{Right, Role};
use mainstem_queues::operations::{self, QueueRequester};
use mainstem_queues::{
    Arguments, Lifetime, QueueDeclaration, UnknownArguments, Value as Argument, VhostError, permissions,
};
use mainstem_streams::config::StreamConfig;

use crate::catalog::{CatalogEntry, EntryClass, StatsByStream};
use crate::model::{ListQuery, NewQueue, Page, Queue, U64};
use crate::{Kind, Result, Service, version};

impl Service {
    pub async fn queues(&self, actor: &Actor, query: &ListQuery) -> Result<Page<Queue>> {
        self.queues_where(actor, query, &|_| true).await
    }

    pub async fn queues_where(
        &self,
        actor: &Actor,
        query: &ListQuery,
        is_wanted: &(dyn Fn(&str) -> bool + Sync),
    ) -> Result<Page<Queue>> {
        self.list_entries(
            actor,
            query,
            |entry| entry.class == EntryClass::Queue && is_wanted(&entry.name),
            queue,
        )
        .await
    }

    /// Lists the queues that a policy applies to.
    pub async fn queues_of_policy(
        &self,
        actor: &Actor,
        query: &ListQuery,
        policy: &str,
    ) -> Result<Page<Queue>> {
        let is_wanted = |entry: &CatalogEntry| {
            entry.class == EntryClass::Queue
                && mainstem_queues::applied_policy(&entry.stream.config.metadata).as_deref() == Some(policy)
        };
        self.list_entries(actor, query, is_wanted, queue).await
    }

    pub async fn queue(&self, actor: &Actor, name: &str) -> Result<Queue> {
        let entry = self
            .store()?
            .entry(actor, &mainstem_queues::stream_name_of(name), ("queue", name))
            .await?;
        Ok(queue(&entry, &self.fetch_entry_stats(&entry).await?))
    }

    /// Creates a queue. Succeeds if an equivalent one exists.
    pub async fn create_queue(&self, actor: &Actor, new: &NewQueue) -> Result<()> {
        self.declare_queue(actor, new, UnknownArguments::default()).await
    }

    /// Like [`create_queue`](Self::create_queue), but accepts unknown arguments, as AMQP does.
    pub(crate) async fn create_queue_leniently(&self, actor: &Actor, mut new: NewQueue) -> Result<()> {
        let mut unknown = UnknownArguments::default();
        new.arguments
            .retain(|name, value| !unknown.record(name, &Argument::from(&*value)));
        self.declare_queue(actor, &new, unknown).await
    }

    async fn declare_queue(
        &self,
        actor: &Actor,
        new: &NewQueue,
        unknown_arguments: UnknownArguments,
    ) -> Result<()> {
        let work = async {
            let declaration = QueueDeclaration {
                unknown_arguments,
                ..declaration_of(new)?
            };
            permissions::declare_queue(actor.principal(), &declaration)?;
            self.store()?
                .check_version(
                    actor,
                    "queue",
                    &new.name,
                    &mainstem_queues::stream_name_of(&new.name),
                )
                .await?;
            operations::declare_queue(
                &QueueRequester::operator(actor.principal()),
                &self.store()?.backend,
                &declaration,
            )
            .await?;
            Ok(())
        };
        actor
            .change(Right::Topology, "queue.create", &new.name, work)
            .await
    }

    /// Removes the ready messages, and returns their number.
    pub async fn purge_queue(&self, actor: &Actor, name: &str) -> Result<u64> {
        let work = async {
            permissions::read_queue(actor.principal(), require_name(name)?)?;
            Ok(operations::purge_queue(
                &QueueRequester::operator(actor.principal()),
                &self.store()?.backend,
                name,
            )
            .await?)
        };
        actor.change(Right::Messages, "queue.purge", name, work).await
    }

    /// Deletes a queue, and returns the number of ready messages that it had.
    pub async fn delete_queue(
        &self,
        actor: &Actor,
        name: &str,
        if_unused: bool,
        if_empty: bool,
    ) -> Result<u64> {
        let work = async {
            permissions::delete_queue(actor.principal(), &QueueDeclaration::named(require_name(name)?))?;
            let store = self.store()?;
            store
                .check_version(actor, "queue", name, &mainstem_queues::stream_name_of(name))
                .await?;
            let requester = QueueRequester::operator(actor.principal());
            // In AMQP, deleting a missing queue succeeds. Report it here, because an operator has probably mistyped the name.
            requester.find(&store.backend, name).await?;
            Ok(operations::delete_queue(&requester, &store.backend, name, (if_unused, if_empty)).await?)
        };
        actor.change(Right::Topology, "queue.delete", name, work).await
    }

    /// Creates a virtual host. Has no effect on a broker with users, whose accounts come from the configuration.
    pub async fn create_vhost(&self, actor: &Actor, name: &str) -> Result<()> {
        let work = async {
            if name == self.system_account {
                return Err(Kind::Invalid.with("the system account cannot be a virtual host"));
            }
            self.store()?
                .queues
                .create_vhost(name)
                .await
                .map_err(|error| match error {
                    VhostError::Streams(error) => error.into(),
                    error => Kind::Invalid.with(error),
                })
        };
        actor
            .change(Role::Administrator, "vhost.create", name, work)
            .await
    }
}

pub(crate) fn require_name(name: &str) -> Result<&str> {
    Some(name)
        .filter(|name| !name.is_empty())
        .ok_or_else(|| Kind::Invalid.with("name is missing"))
}

pub(crate) fn declaration_of(new: &NewQueue) -> Result<QueueDeclaration> {
    let given = new
        .arguments
        .iter()
        .map(|(name, value)| (name, Argument::from(value)));
    Ok(QueueDeclaration {
        name: require_name(&new.name)?.into(),
        create_if_missing: true,
        lifetime: Lifetime {
            is_transient: !new.durable,
            is_auto_delete: new.auto_delete,
            owner: None,
        },
        arguments: Some(Arguments::new(given).map_err(|error| Kind::Invalid.with(error))?),
        ..QueueDeclaration::default()
    })
}

/// Describes a queue from its stream configuration, without its statistics and version.
pub(crate) fn queue_from_config(config: &StreamConfig) -> Queue {
    let life = Lifetime::from_metadata(&config.metadata);
    let arguments = Arguments::from_metadata(&config.metadata).unwrap_or_default();
    Queue {
        name: mainstem_queues::queue_of(&config.name).unwrap_or_default(),
        kind: config
            .metadata
            .get("x-queue-type")
            .map_or("classic", |kind| kind)
            .to_owned(),
        durable: !life.is_transient,
        auto_delete: life.is_auto_delete,
        exclusive: life.owner.is_some(),
        arguments: arguments
            .iter()
            .map(|(name, value)| (name.to_owned(), value.into()))
            .chain(mainstem_queues::unknown_arguments(&config.metadata))
            .collect(),
        ignored_arguments: mainstem_queues::ignored_arguments(&config.metadata)
            .into_iter()
            .collect(),
        policy: mainstem_queues::applied_policy(&config.metadata).map(String::from),
        replicas: config.num_replicas.max(1),
        stats: None,
        counts: None,
        version: U64(version::ABSENT),
    }
}

fn queue(CatalogEntry { stream, .. }: &CatalogEntry, by_stream: &StatsByStream) -> Queue {
    Queue {
        stats: by_stream.stats(stream.id).cloned(),
        counts: by_stream.counts(stream.id).cloned(),
        version: U64(version::queue(stream)),
        ..queue_from_config(&stream.config)
    }
}

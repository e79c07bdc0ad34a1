//! Declaring, binding and deleting on behalf of a principal.

use std::sync::Arc;

use mainstem_core::auth::Principal;
use mainstem_exchanges::{Destination, Exchange, Link, Topology};
use mainstem_streams::StreamRef;
use mainstem_streams::error::Error;
use wire_amqp::Table;

use crate::arguments::DEAD_LETTER_EXCHANGE;
use crate::commands::QueueCommand;
use crate::names;
use crate::permissions::{self, Denied};
use crate::queues::{QueueDeclaration, QueueError, Queues};

impl Queues {
    /// Finds or creates a queue. A declaration without arguments may find an existing queue even without permission to create
    /// it.
    #[crate::boxed]
    pub async fn resolve_queue(
        &self,
        principal: &Principal,
        declaration: &QueueDeclaration,
    ) -> Result<StreamRef, QueueError> {
        let account = &principal.account().name;
        self.check_enabled(account)?;
        if !declaration.topics.is_empty() || declaration.binding.is_some() {
            self.check_subscription(principal, declaration)?;
        }
        let denied = declaration
            .create_if_missing
            .then(|| permissions::declare_queue(principal, declaration).err())
            .flatten();
        if declaration.create_if_missing
            && denied.is_none()
            && (declaration.arguments.is_some() || declaration.lifetime.owner.is_some())
        {
            self.reclaim_orphaned_queue(principal.account(), declaration)
                .await?;
        }
        self.pending_deletions
            .wait(account, Some(&declaration.name))
            .await;
        let queue = match denied {
            None => {
                self.get_or_create(account, declaration, self.route_grant(principal).as_deref())
                    .await?
            }
            Some(denied) if declaration.arguments.is_some() => return Err(denied.into()),
            Some(denied) => {
                let existing = QueueDeclaration {
                    create_if_missing: false,
                    ..declaration.clone()
                };
                match self.get_or_create(account, &existing, None).await {
                    Err(QueueError::Streams(Error::StreamNotFound)) => return Err(denied.into()),
                    found => found?,
                }
            }
        };
        // Another client may have predicted the name, to receive what the subscription collects.
        if declaration.is_implicit && self.lifetime_of(&queue).owner != declaration.lifetime.owner {
            return Err(Error::StreamNameInUse.into());
        }
        let dead_letters = declaration
            .arguments
            .as_ref()
            .is_some_and(|arguments| arguments.text(DEAD_LETTER_EXCHANGE).is_some());
        if declaration.create_if_missing && (dead_letters || !declaration.topics.is_empty()) {
            self.add_owner(&queue, self.route_grant(principal).as_deref())
                .await?;
        }
        if !declaration.topics.is_empty() {
            self.enforce_subscription(&queue).await?;
        }
        if declaration.is_for_consumer {
            self.record_consumer(&queue).await;
        }
        Ok(queue)
    }

    /// Checks that the principal may consume from the queue, and may have it collect the declared topics.
    pub fn check_subscription(
        &self,
        principal: &Principal,
        declaration: &QueueDeclaration,
    ) -> Result<(), QueueError> {
        if self.has_other_topics(&principal.account().name, declaration) {
            return Err(Error::StreamNameInUse.into());
        }
        self.check_consume(principal, declaration)?;
        if let Some(link) = binding_link(declaration).filter(|_| !declaration.is_implicit) {
            permissions::bind(principal, link)?;
        }
        Ok(())
    }

    pub fn check_consume(&self, principal: &Principal, declaration: &QueueDeclaration) -> Result<(), Denied> {
        let streams = self.streams().ok().filter(|_| principal.is_restricted());
        let config = streams.and_then(|streams| {
            streams.config(
                &principal.account().name,
                &names::stream_name_of(&declaration.name),
            )
        });
        permissions::consume(
            principal,
            declaration,
            &config
                .map(|config| names::collected_topics(&config))
                .unwrap_or_default(),
        )
    }

    /// Deletes a declared queue, with its messages and bindings.
    #[crate::boxed]
    pub async fn delete(
        &self,
        principal: &Principal,
        declaration: &QueueDeclaration,
        queue: &StreamRef,
    ) -> Result<(), QueueError> {
        permissions::delete_queue(principal, declaration)?;
        Ok(self.expire(queue).await?)
    }

    /// Deletes an exclusive or auto-delete queue whose lifetime has ended.
    pub async fn expire(&self, queue: &StreamRef) -> Result<(), Error> {
        self.expire_unless_declared(queue, u64::MAX).await
    }

    /// Deletes an auto-delete queue unless a client on any node has declared it since `since_us` (on the leader's clock), and so
    /// may have published to it.
    pub(crate) async fn expire_unless_declared(&self, queue: &StreamRef, since_us: u64) -> Result<(), Error> {
        let is_conditional = since_us < u64::MAX;
        let id = queue.id().0.to_string();
        let since_us = since_us.to_string();
        match self
            .call_with(queue, QueueCommand::Delete, &[id.as_bytes(), since_us.as_bytes()])
            .await
        {
            Ok(kept) if !kept.is_empty() => return Ok(()),
            Ok(_) | Err(Error::StreamNotFound) => {}
            Err(Error::NotAvailable | Error::OutcomeUnknown)
                if self.lifetime_of(queue).owner.is_some() && !is_conditional =>
            {
                self.delete_without_leader(queue).await?;
            }
            Err(error) => return Err(error),
        }
        if let Err(error) = self
            .unbind_if_missing(queue.account(), &names::name_of(queue))
            .await
        {
            tracing::warn!("failed to remove the bindings of {queue:?}: {error}");
        }
        Ok(())
    }

    /// Deletes an exclusive queue from the metadata. Its memory group may wait for an offline node, while a client that has
    /// reconnected needs the name.
    async fn delete_without_leader(&self, queue: &StreamRef) -> Result<(), Error> {
        let streams = self.streams()?;
        let Some(config) = streams.config(queue.account(), queue.name()) else {
            return Ok(());
        };
        // The version includes the ID, which protects a new queue of the same name.
        let version = mainstem_streams::version::stream(queue.id(), &config);
        match streams
            .delete_stream_if(queue.account(), queue.name(), Some(version))
            .await
        {
            Err(Error::StreamNotFound) => Ok(()),
            deleted => deleted,
        }
    }

    /// An account's exchanges and bindings, for routing and listing.
    pub async fn topology(&self, account: &str) -> Result<Arc<Topology>, QueueError> {
        self.check_enabled(account)?;
        self.topologies()?
            .load(account)
            .await
            .map_err(|error| QueueError::Topology(error.into()))
    }

    /// The grant to store with a route that the principal sets up.
    fn route_grant(&self, principal: &Principal) -> Option<String> {
        self.suspensions.access.route_grant(principal)
    }

    fn check_enabled(&self, account: &str) -> Result<(), QueueError> {
        self.streams()?
            .is_enabled(account)
            .then_some(())
            .ok_or(QueueError::Disabled)
    }

    #[crate::boxed]
    pub async fn declare_exchange(
        &self,
        principal: &Principal,
        name: &str,
        exchange: &Exchange,
    ) -> Result<(), QueueError> {
        permissions::declare_exchange(principal, name, exchange.alternate())?;
        let topology = self.topology(&principal.account().name).await?;
        Ok(topology
            .declare(name, exchange, self.route_grant(principal).as_deref())
            .await?)
    }

    #[crate::boxed]
    pub async fn delete_exchange(
        &self,
        principal: &Principal,
        name: &str,
        if_unused: bool,
    ) -> Result<(), QueueError> {
        permissions::delete_exchange(principal, name)?;
        let topology = self.topology(&principal.account().name).await?;
        Ok(topology.delete(name, if_unused).await?)
    }

    /// Adds a binding if the principal is permitted to. The caller has checked that a destination queue exists.
    #[crate::boxed]
    pub async fn bind<'a>(
        &self,
        principal: &'a Principal,
        link: Link<'a>,
        arguments: &Table<'_>,
    ) -> Result<(), QueueError> {
        permissions::bind(principal, link)?;
        self.add_binding(
            &principal.account().name,
            link,
            arguments,
            self.route_grant(principal).as_deref(),
        )
        .await
    }

    /// Creates the [`QueueDeclaration::binding`] of a subscription whose queue exists.
    #[crate::boxed]
    pub async fn bind_subscription(
        &self,
        principal: &Principal,
        declaration: &QueueDeclaration,
    ) -> Result<(), QueueError> {
        self.check_subscription(principal, declaration)?;
        let Some(link) = binding_link(declaration) else {
            return Ok(());
        };
        // An exclusive queue needs no owner: losing the permission closes its connection.
        let owner = self
            .route_grant(principal)
            .filter(|_| declaration.lifetime.owner.is_none());
        self.add_binding(
            &principal.account().name,
            link,
            &Table::default(),
            owner.as_deref(),
        )
        .await
    }

    async fn add_binding(
        &self,
        account: &str,
        link: Link<'_>,
        arguments: &Table<'_>,
        owner: Option<&str>,
    ) -> Result<(), QueueError> {
        let topology = self.topology(account).await?;
        let key = link.key.unwrap_or_default();
        Ok(topology
            .bind(link.source, link.destination, key, arguments, owner)
            .await?)
    }

    #[crate::boxed]
    pub async fn unbind<'a>(
        &self,
        principal: &'a Principal,
        link: Link<'a>,
        arguments: &Table<'_>,
    ) -> Result<(), QueueError> {
        permissions::unbind(principal, link)?;
        let topology = self.topology(&principal.account().name).await?;
        let key = link.key.unwrap_or_default();
        Ok(topology
            .unbind(link.source, link.destination, key, arguments)
            .await?)
    }
}

fn binding_link(declaration: &QueueDeclaration) -> Option<Link<'_>> {
    let (source, key) = declaration.binding.as_ref()?;
    Some(Link {
        source,
        destination: Destination::Queue(&declaration.name),
        key: Some(key.as_bytes()),
    })
}

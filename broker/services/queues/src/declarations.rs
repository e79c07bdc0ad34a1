//! Declaring, binding and deleting on behalf of a principal.

use std::sync::Arc;

use mainstem_core::auth::Principal;
use mainstem_exchanges::{Destination, Exchange, Link, Topology};
use mainstem_streams::StreamRef;
use mainstem_streams::error::Error;
use wire_amqp::Table;

use crate::arguments::DEAD_LETTER_EXCHANGE;
use crate::names;
use crate::orders::Order;
use crate::permissions::{self, Denied};
use crate::queues::{QueueError, Queues, Wish};

impl Queues {
    /// Finds or creates a queue. A declaration without arguments may find an existing queue even without permission to create
    /// it.
    pub async fn queue(&self, who: &Principal, wish: &Wish) -> Result<StreamRef, QueueError> {
        let account = &who.account().name;
        self.check_enabled(account)?;
        if !wish.topics.is_empty() || wish.binding.is_some() {
            self.check_subscription(who, wish)?;
        }
        let denied = wish
            .is_made
            .then(|| permissions::declare_queue(who, wish).err())
            .flatten();
        if wish.is_made && denied.is_none() && (wish.arguments.is_some() || wish.life.owner.is_some()) {
            self.reclaim(who.account(), wish).await?;
        }
        self.departures.wait(account, Some(&wish.name)).await;
        let queue = match denied {
            None => self.provide(account, wish, who.user()).await?,
            Some(denied) if wish.arguments.is_some() => return Err(denied.into()),
            Some(denied) => {
                let existing = Wish {
                    is_made: false,
                    ..wish.clone()
                };
                match self.provide(account, &existing, None).await {
                    Err(QueueError::Streams(Error::StreamNotFound)) => return Err(denied.into()),
                    found => found?,
                }
            }
        };
        // Another client may have predicted the name, to receive what the subscription collects.
        if wish.is_implicit && self.life_of(&queue).owner != wish.life.owner {
            return Err(Error::StreamNameInUse.into());
        }
        let dead_letters = wish
            .arguments
            .as_ref()
            .is_some_and(|arguments| arguments.text(DEAD_LETTER_EXCHANGE).is_some());
        if wish.is_made && (dead_letters || !wish.topics.is_empty()) {
            self.add_owner(&queue, who.user()).await?;
        }
        if !wish.topics.is_empty() {
            self.enforce_subscription(&queue).await?;
        }
        Ok(queue)
    }

    /// Checks that the principal may consume from the queue, and may have it collect the declared topics.
    pub fn check_subscription(&self, who: &Principal, wish: &Wish) -> Result<(), QueueError> {
        if self.has_other_topics(&who.account().name, wish) {
            return Err(Error::StreamNameInUse.into());
        }
        self.check_consume(who, wish)?;
        if let Some(link) = link_of(wish).filter(|_| !wish.is_implicit) {
            permissions::bind(who, link)?;
        }
        Ok(())
    }

    pub fn check_consume(&self, who: &Principal, wish: &Wish) -> Result<(), Denied> {
        let streams = self.streams().ok().filter(|_| who.is_restricted());
        let config =
            streams.and_then(|streams| streams.config(&who.account().name, &names::stream_of(&wish.name)));
        permissions::consume(
            who,
            wish,
            &config
                .map(|config| names::collected_topics(&config))
                .unwrap_or_default(),
        )
    }

    /// Deletes a declared queue, with its messages and bindings.
    pub async fn delete(&self, who: &Principal, wish: &Wish, queue: &StreamRef) -> Result<(), QueueError> {
        permissions::delete_queue(who, wish)?;
        Ok(self.expire(queue).await?)
    }

    /// Deletes an exclusive or auto-delete queue whose lifetime has ended.
    pub async fn expire(&self, queue: &StreamRef) -> Result<(), Error> {
        self.expire_unless_declared(queue, u64::MAX).await
    }

    /// Deletes an auto-delete queue unless a client on any node has declared it since `since_us` (on the leader's clock), and so
    /// may have published to it.
    pub(crate) async fn expire_unless_declared(&self, queue: &StreamRef, since_us: u64) -> Result<(), Error> {
        let (id, since_us) = (queue.id().0.to_string(), since_us.to_string());
        match self
            .ask_with(queue, Order::Delete, &[id.as_bytes(), since_us.as_bytes()])
            .await
        {
            Ok(kept) if !kept.is_empty() => return Ok(()),
            Ok(_) | Err(Error::StreamNotFound) => {}
            Err(error) => return Err(error),
        }
        let unbound = match self.topology(queue.account()).await {
            // The name was reused, so the bindings may belong to the new queue.
            Ok(_)
                if self
                    .streams()?
                    .find(queue.account(), queue.name())
                    .is_ok_and(|now| now.id() != queue.id()) =>
            {
                Ok(())
            }
            Ok(topology) => topology
                .forget_queue(&names::name_of(queue))
                .await
                .map_err(QueueError::from),
            Err(error) => Err(error),
        };
        if let Err(error) = unbound {
            tracing::warn!("failed to remove the bindings of {queue:?}: {error}");
        }
        Ok(())
    }

    /// An account's exchanges and bindings, for routing and listing.
    pub async fn topology(&self, account: &str) -> Result<Arc<Topology>, QueueError> {
        self.check_enabled(account)?;
        self.topologies()?
            .of(account)
            .await
            .map_err(|error| QueueError::Topology(error.into()))
    }

    fn check_enabled(&self, account: &str) -> Result<(), QueueError> {
        self.streams()?
            .is_enabled(account)
            .then_some(())
            .ok_or(QueueError::Disabled)
    }

    pub async fn declare_exchange(
        &self,
        who: &Principal,
        name: &str,
        exchange: &Exchange,
    ) -> Result<(), QueueError> {
        permissions::declare_exchange(who, name, exchange.alternate())?;
        let topology = self.topology(&who.account().name).await?;
        Ok(topology.declare(name, exchange, who.user()).await?)
    }

    pub async fn delete_exchange(
        &self,
        who: &Principal,
        name: &str,
        if_unused: bool,
    ) -> Result<(), QueueError> {
        permissions::delete_exchange(who, name)?;
        let topology = self.topology(&who.account().name).await?;
        Ok(topology.delete(name, if_unused).await?)
    }

    /// The caller has checked that a destination queue exists.
    pub async fn bind(
        &self,
        who: &Principal,
        link: Link<'_>,
        arguments: &Table<'_>,
    ) -> Result<(), QueueError> {
        permissions::bind(who, link)?;
        self.add_binding(&who.account().name, link, arguments, who.user())
            .await
    }

    /// Creates the [`QueueDeclaration::binding`] of a subscription whose queue exists.
    pub async fn bind_subscription(&self, who: &Principal, wish: &Wish) -> Result<(), QueueError> {
        self.check_subscription(who, wish)?;
        let Some(link) = link_of(wish) else { return Ok(()) };
        // An exclusive queue needs no owner: losing the permission closes its connection.
        let owner = who.user().filter(|_| wish.life.owner.is_none());
        self.add_binding(&who.account().name, link, &Table::default(), owner)
            .await
    }

    async fn add_binding(
        &self,
        account: &str,
        link: Link<'_>,
        arguments: &Table<'_>,
        owner: Option<&str>,
    ) -> Result<(), QueueError> {
        let (topology, key) = (self.topology(account).await?, link.key.unwrap_or_default());
        Ok(topology
            .bind(link.source, link.destination, key, arguments, owner)
            .await?)
    }

    pub async fn unbind(
        &self,
        who: &Principal,
        link: Link<'_>,
        arguments: &Table<'_>,
    ) -> Result<(), QueueError> {
        permissions::unbind(who, link)?;
        let (topology, key) = (
            self.topology(&who.account().name).await?,
            link.key.unwrap_or_default(),
        );
        Ok(topology
            .unbind(link.source, link.destination, key, arguments)
            .await?)
    }
}

fn link_of(wish: &Wish) -> Option<Link<'_>> {
    let (source, key) = wish.binding.as_ref()?;
    Some(Link {
        source,
        destination: Destination::Queue(&wish.name),
        key: Some(key.as_bytes()),
    })
}

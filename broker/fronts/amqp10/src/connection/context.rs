//! The context passed to every frame handler: the frontend's and the core's connection objects, and access to the client's state.

use std::rc::Rc;
use std::sync::Arc;

use front_common::{Continuation, Step};
use front_queues::Front;
use front_queues::amqp::presence;
use mainstem_core::Conn;
use mainstem_queues::operations::{OperationError, QueueRequester};
use mainstem_queues::{Backend, owner_subject};
use wire_amqp10::{Field, FrameKind, condition, write_frame};

use super::{Client, Connection, ConnectionState, SubscriptionId};
use crate::error::Refusal;

#[derive(Clone, Copy)]
pub(crate) struct Context<'a> {
    pub(crate) connection: &'a Connection,
    pub(crate) conn: &'a Rc<Conn>,
}

impl<'a> Context<'a> {
    pub(crate) fn front(self) -> &'a Front<ConnectionState> {
        &self.connection.local.front
    }

    pub(crate) fn store(self) -> Result<Arc<Backend>, Refusal> {
        self.front()
            .store()
            .ok_or_else(|| OperationError::queues_disabled().into())
    }

    pub(crate) fn label(self) -> String {
        self.connection.label(self.conn)
    }

    /// Calls `access` with the client's state; returns `None` if the connection is not open. The connection's `session` stays
    /// mutably borrowed during the call, so `access` must not trigger deliveries, which would borrow it again.
    pub(crate) fn with_client<R>(self, access: impl FnOnce(&mut Client) -> Option<R>) -> Option<R> {
        access(self.connection.session.borrow_mut().client.as_deref_mut()?)
    }

    /// Calls `access` with the client's state and an output buffer, and then sends the frames that `access` appended to the
    /// buffer. The borrowing restriction of [`with_client`](Self::with_client) applies.
    pub(crate) fn write<R>(self, access: impl FnOnce(&mut Client, &mut Vec<u8>) -> Option<R>) -> Option<R> {
        let mut out = Vec::new();
        let result = self.with_client(|client| access(client, &mut out));
        if !out.is_empty() {
            self.send_bytes(&out);
        }
        result
    }

    pub(crate) fn send_bytes(self, bytes: &[u8]) {
        self.connection
            .local
            .worker
            .enqueue(self.conn, |out| out.extend_from_slice(bytes));
    }

    pub(crate) fn send<'p>(self, channel: u16, performative: &impl Field<'p>) {
        let write = |out: &mut Vec<u8>| write_frame(out, FrameKind::Amqp, channel, performative);
        self.connection.local.worker.enqueue(self.conn, write);
    }

    /// The identity with which the connection operates on queues and exchanges.
    pub(crate) fn requester(self) -> Result<QueueRequester, Refusal> {
        let requester = self.with_client(|client| {
            Some(QueueRequester {
                principal: client.principal.clone(),
                vhost: client.vhost.clone(),
                owner: self.front().owner(self.conn),
            })
        });
        requester.ok_or_else(Refusal::not_open)
    }

    /// Runs `work` on the store's runtime while the connection is paused, and then calls `then` with the result. Only a frame
    /// handler, or the `then` callback of an earlier call, may call this method.
    pub(crate) fn run<T: Send + 'static>(
        self,
        store: &Backend,
        work: impl Future<Output = Result<T, Refusal>> + Send + 'static,
        then: impl FnOnce(Context<'_>, Result<T, Refusal>) + 'static,
    ) {
        // Submit the worker's batched publishes first, because `work` may depend on their effects.
        self.connection.local.state.batch.borrow_mut().send();
        let task = store.runtime.spawn(work);
        self.connection.session.borrow_mut().step = Some(Step::new(async move {
            let lost = |_| {
                Err(Refusal::new(
                    condition::INTERNAL_ERROR,
                    "the operation did not complete",
                ))
            };
            let result = task.await.unwrap_or_else(lost);
            let then: Continuation<ConnectionState> = Box::new(move |connection, conn| {
                then(Context { connection, conn }, result);
                Ok(())
            });
            then
        }));
    }

    /// Makes the connection the owner of an exclusive queue. Must be called before the queue is created, so that the queue is
    /// never mistaken for an orphan, and is deleted however the connection ends.
    pub(crate) fn own_queue(self, name: &str) -> Result<(), Refusal> {
        self.announce(
            &owner_subject(&self.front().owner(self.conn)),
            SubscriptionId::Owner,
        )?;
        let store = self.store()?;
        self.with_client(|client| {
            client
                .exclusive_queues
                .insert(&store, &client.principal.account().name, name);
            Some(())
        });
        Ok(())
    }

    /// Starts deleting one of the connection's exclusive queues.
    pub(crate) fn delete_own_queue(self, name: &str) {
        let Ok(store) = self.store() else { return };
        self.with_client(|client| {
            client.exclusive_queues.remove(name);
            store.on_owner_disconnected(
                &client.principal.account().name,
                name,
                &self.front().owner(self.conn),
            );
            Some(())
        });
    }

    pub(crate) fn announce(self, subject: &str, id: SubscriptionId) -> Result<(), Refusal> {
        Ok(presence::announce(
            &self.connection.local.worker,
            self.conn,
            subject,
            &id.encode(),
        )?)
    }

    pub(crate) fn unsubscribe(self, id: SubscriptionId) {
        if let Some(subscription) = self.conn.subscription(&id.encode()) {
            self.connection.local.worker.unsubscribe(&subscription);
        }
    }
}

//! Publishing: a client's links to queues and exchanges, and the messages that it sends on them.

pub(crate) mod outcomes;
mod route;
pub(crate) mod target;
pub(crate) mod transfers;

use std::cell::RefCell;

use front_common::Step;
use front_queues::publish::{PublishHost, RouteCache};
use mainstem_core::Node;
use mainstem_core::auth::Principal;
use mainstem_record::Origin;
use mainstem_streams::{FrontId, PublishBatch, Published};

pub(crate) use self::route::{check_again, send};
use crate::connection::{ConnectionState, WorkerState};

impl PublishHost for ConnectionState {
    const FRONT: FrontId = FrontId::AMQP10;
    const ORIGIN: Origin = Origin::AMQP;

    fn batch(state: &WorkerState) -> &RefCell<PublishBatch> {
        &state.batch
    }

    fn published(node: &Node, outcomes: &mut dyn Iterator<Item = Published<'_>>) {
        outcomes::published(node, outcomes);
    }

    fn publisher(&mut self) -> Option<(&mut RouteCache, &Principal)> {
        let client = self.client.as_deref_mut()?;
        Some((&mut client.routes, &client.principal))
    }

    fn step(&mut self) -> &mut Option<Step<Self>> {
        &mut self.step
    }
}

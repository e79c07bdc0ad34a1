//! Makes the broker match declarations, and exports them.
//!
//! A client requests a [plan], and then each of its [changes](change). The broker keeps nothing between these requests except
//! [ownership] records, so the next plan simply lists what an interrupted run left undone.

mod change;
mod compare;
mod export;
mod handler;
mod kinds;
mod own_password;
mod ownership;
mod plan;
mod prune;
mod routes;
mod take_over;

use mainstem_auth::Actor;
use mainstem_declarations::ResourceKind;

use self::handler::Operations;
use crate::{Kind, Result, Service};

const MAX_SET_NAME_BYTES: usize = 255;

fn operations(kind: ResourceKind) -> Result<&'static Operations> {
    let found = kinds::HANDLERS
        .iter()
        .find(|handler| handler.section.kind == kind);
    found.ok_or_else(|| Kind::Invalid.with(format!("unsupported kind {kind}")))
}

fn check_set_name(set: &str) -> Result<()> {
    if set.is_empty() || set.len() > MAX_SET_NAME_BYTES || set.contains(char::is_control) {
        return Err(Kind::Invalid.with(format!(
            "the name of a set has 1 to {MAX_SET_NAME_BYTES} bytes, and no control characters"
        )));
    }
    Ok(())
}

impl Service {
    /// Catches up with the other nodes, or fails: a plan from stale metadata would report wrong drift.
    async fn load_committed(&self) -> Result<()> {
        Ok(self.directory.load_committed(&self.store()?.streams).await?)
    }

    /// Switches to a resource's account, or stays in the account of the request if it has none.
    fn enter_account(&self, actor: &Actor, account: Option<&str>) -> Result<Actor> {
        match account {
            Some(name) => Ok(actor.in_requested_account(&self.node.accounts, name)?),
            None => Ok(actor.clone()),
        }
    }
}

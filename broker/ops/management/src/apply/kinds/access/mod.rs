//! Accounts, roles, users and quotas. The user directory authorizes and validates their changes, also for a plan.
//!
//! An unchanged resource needs only the permission to see it, so that any administrator can apply its own export.

mod account;
mod quota;
mod role;
mod user;

use mainstem_auth::Authenticator;
use mainstem_core::auth::Role;
use mainstem_identity::{Change, Rows};

use crate::Result;
use crate::apply::handler::{Assessment, Context, Existing};
use crate::version::ABSENT;

/// Runs an administrator's query on the configuration and the current directory.
fn read<T>(context: Context<'_>, query: impl FnOnce(&Authenticator, &Rows) -> T) -> Result<T> {
    let Context { service, actor } = context;
    actor.require(Role::Administrator)?;
    Ok(service
        .directory
        .read(|rows| query(&service.access.users(), rows)))
}

/// Fails if the directory would refuse the change. A change that rewrites a row as it is checks only the actor's permissions.
fn dry_run(context: Context<'_>, change: impl Fn(&Rows) -> Change) -> Result<Assessment> {
    let Context { service, actor } = context;
    service.directory.dry_run(actor, &|rows| Ok(vec![change(rows)]))?;
    Ok(Assessment::default())
}

fn read_only<D>(declaration: D) -> Existing<D> {
    Existing {
        is_read_only: true,
        ..Existing::new(declaration, ABSENT, 0)
    }
}

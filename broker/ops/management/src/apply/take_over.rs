//! Keeps a set from changing another set's resources, unless it takes them over.
//!
//! A takeover is an update whose diff has the key `set`.

use mainstem_auth::{Actor, Denied};
use mainstem_declarations::plan::Difference;

use crate::{Error, Kind, Result};

pub(super) fn difference(from: &str, to: &str) -> Difference {
    Difference {
        key: "set".to_owned(),
        from: from.into(),
        to: to.into(),
    }
}

pub(super) fn refusal(owner: &str) -> Error {
    Kind::Conflict.with(format!(
        "belongs to the set {owner:?}: to move it to this set, add --take-over-from with that name"
    ))
}

/// Refuses an actor with restricted permissions. It could otherwise move a resource that it may not delete into a set that
/// somebody else prunes.
pub(super) fn authorize(actor: &Actor) -> Result<()> {
    if actor.principal().is_restricted() {
        return Err(Denied("a takeover requires unrestricted permissions in the account".to_owned()).into());
    }
    Ok(())
}

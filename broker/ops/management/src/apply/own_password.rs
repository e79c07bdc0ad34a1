//! Changes the caller's own password last, because each request of a run logs in with the old one.

use mainstem_auth::Actor;
use mainstem_declarations::ResourceKind;
use mainstem_declarations::plan::{ChangeAction, Difference, PlannedChange};

fn is_password(difference: &Difference) -> bool {
    difference.key == "password"
}

fn updates_caller(change: &PlannedChange, actor: &Actor) -> bool {
    change.action == ChangeAction::Update && change.kind == ResourceKind::User && change.name == actor.name()
}

/// Moves the password into a final change of its own. The user's other settings keep their place, because later changes may need
/// them.
pub(super) fn defer(changes: &mut Vec<PlannedChange>, actor: &Actor) {
    let Some(position) = changes
        .iter()
        .position(|change| updates_caller(change, actor) && change.diff.iter().any(is_password))
    else {
        return;
    };
    let mut last = changes[position].clone();
    last.diff.retain(is_password);
    last.ends_login = true;
    changes[position]
        .diff
        .retain(|difference| !is_password(difference));
    if changes[position].diff.is_empty() {
        changes.remove(position);
    }
    changes.push(last);
}

/// Whether a change updates the caller, but must not write its declared password.
pub(super) fn is_deferred(change: &PlannedChange, actor: &Actor) -> bool {
    updates_caller(change, actor) && !change.diff.iter().any(is_password)
}

//! Alarms for the node's and the accounts' limits.

use mainstem_core::limits::{Limit, Usage};

use super::health::alarm;
use crate::model::Alarm;
use crate::model::Severity::{Critical, Warning};

/// Returns the limits that have recently caused this node to refuse a request, each with its account.
pub(super) fn recent_refusals() -> Vec<(Limit, Option<String>)> {
    let accounts = |&limit: &Limit| {
        limit
            .recently_refused()
            .into_iter()
            .map(move |account| (limit, account))
    };
    Limit::ALL.iter().flat_map(accounts).collect()
}

/// Returns an alarm for each limit that was reached or is nearly reached. With `viewer`, only node limits and that account's
/// limits are included.
pub(super) fn alarms(
    node: &str,
    viewer: Option<&str>,
    refusals: &[(Limit, Option<String>)],
    usage: &[Usage],
) -> Vec<Alarm> {
    let is_visible = |account: Option<&str>| viewer.is_none() || account.is_none() || account == viewer;
    let describe = |limit: Limit, account: Option<&str>| match account {
        Some(account) => format!("the limit {} in account {account}", limit.name()),
        None => format!("the limit {}", limit.name()),
    };
    let mut near: Vec<_> = usage.iter().filter(|usage| usage.is_near()).collect();
    let mut alarms = Vec::new();
    for (limit, account) in refusals
        .iter()
        .filter(|(_, account)| is_visible(account.as_deref()))
    {
        let at = near
            .iter()
            .position(|usage| usage.limit == *limit && usage.account == *account);
        let is_full = at.map(|at| near.remove(at)).is_some();
        // A refusal is critical only if the node is nearly full. Otherwise the refused request was just unusually large.
        let stops_publishers = is_full && matches!(limit, Limit::Store | Limit::Memory);
        let severity = if stops_publishers { Critical } else { Warning };
        let limit = describe(*limit, account.as_deref());
        let message = format!("Node {node} has refused requests at {limit} in the last minute.");
        alarms.push(alarm(severity, "limit_reached", Some(node), message));
    }
    for usage in near.iter().filter(|usage| is_visible(usage.account.as_deref())) {
        let limit = describe(usage.limit, usage.account.as_deref());
        let message = format!("Node {node} is at {}% of {limit}.", usage.percent());
        alarms.push(alarm(Warning, "limit_near", Some(node), message));
    }
    alarms
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_store_limit_warns_first_and_is_critical_once_a_full_node_refuses() {
        let raised = |used, refusals: &[(Limit, Option<String>)]| {
            let usage = Vec::from_iter(Usage::new(Limit::Store, None, used, 100));
            let alarms = alarms("n1", None, refusals, &usage).into_iter();
            alarms
                .map(|alarm| (alarm.kind, alarm.severity))
                .collect::<Vec<_>>()
        };
        let refused = [(Limit::Store, None)];
        assert_eq!(raised(89, &[]), []);
        assert_eq!(raised(90, &[]), [("limit_near".to_owned(), Warning)]);
        assert_eq!(raised(99, &refused), [("limit_reached".to_owned(), Critical)]);
        assert_eq!(raised(5, &refused), [("limit_reached".to_owned(), Warning)]);
    }

    #[test]
    fn an_account_does_not_see_the_limits_of_another() {
        let refusals = [(Limit::AccountStreams, Some("A".to_owned()))];
        let usage = Vec::from_iter(Usage::new(Limit::AccountStore, Some("A"), 95, 100));
        let counts = [Some("A"), Some("B"), None].map(|viewer| alarms("n1", viewer, &refusals, &usage).len());
        assert_eq!(counts, [2, 0, 2]);
    }
}

//! Alarms for leaves that share a JetStream domain.

use super::health::alarm;
use crate::Service;
use crate::calls::NodeCall as _;
use crate::leafnodes::ListLeafLinks;
use crate::model::{Alarm, Severity};

/// The most links that one node raises alarms for. The list of leaf links shows all.
const MAX_ALARMS: usize = 10;

/// Returns an alarm for each of this node's links with a conflict. With `viewer`, only that account's links are included.
pub(super) async fn alarms(service: &Service, viewer: Option<&str>) -> Vec<Alarm> {
    let mut alarms = Vec::new();
    for link in (ListLeafLinks {}).run(service).await.unwrap_or_default() {
        // A domain conflict is the only error that an established link can have.
        if let Some(conflict) = link.error
            && link.id.is_some()
            && viewer.is_none_or(|viewer| viewer == link.account)
            && alarms.len() < MAX_ALARMS
        {
            let message = format!(
                "Node {} has a conflict on its link to {:?} in account {}. {conflict}.",
                link.node, link.name, link.account
            );
            alarms.push(alarm(
                Severity::Warning,
                "leaf_domain_conflict",
                Some(&link.node),
                message,
            ));
        }
    }
    alarms
}

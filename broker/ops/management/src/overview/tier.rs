//! A node's requests to the tiered storage bucket, and its alarms.

use std::collections::BTreeMap;

use mainstem_streams::tier::{RequestCounts, TierAlarm, TierAlarmKind};

use super::health::alarm;
use crate::model::Severity::{Critical, Warning};
use crate::model::{Alarm, TierRequests};

pub(super) fn requests(counts: &[RequestCounts]) -> BTreeMap<String, TierRequests> {
    counts
        .iter()
        .map(|counts| {
            let requests = TierRequests {
                requests: counts.requests,
                errors: counts.errors,
                bytes: counts.bytes,
            };
            (counts.operation.to_owned(), requests)
        })
        .collect()
}

/// Converts the node's alarms. A `viewer` of one account gets no details, which can name the bucket or another account's topic.
pub(super) fn alarms(node: &str, viewer: Option<&str>, raised: &[TierAlarm]) -> Vec<Alarm> {
    raised
        .iter()
        .map(|TierAlarm { kind, message }| {
            let (severity, problem) = match kind {
                TierAlarmKind::BucketUnavailable => (Warning, "cannot use the tiered storage bucket"),
                TierAlarmKind::ObjectDamaged => {
                    (Critical, "found a missing or corrupt object in tiered storage")
                }
            };
            let text = match viewer {
                Some(_) => format!("Node {node} {problem}: see its log."),
                None => format!("Node {node} {problem}. {message}"),
            };
            alarm(severity, kind.name(), Some(node), text)
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_account_sees_the_alarm_without_its_details() {
        let raised = [TierAlarm {
            kind: TierAlarmKind::ObjectDamaged,
            message: "Topic payroll lacks an object.".to_owned(),
        }];
        let has_details = |viewer| alarms("n1", viewer, &raised)[0].message.contains("payroll");
        assert!(has_details(None));
        assert!(!has_details(Some("A")));
    }
}

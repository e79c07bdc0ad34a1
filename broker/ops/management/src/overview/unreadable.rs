//! Alarms for messages that a node cannot read.

use mainstem_streams::UnreadableMessages;

use super::health::alarm;
use crate::model::Alarm;
use crate::model::Severity::Critical;

const MAX_ALARMS: usize = 10;
const MAX_RANGES: usize = 8;

/// Returns an alarm for each stream with unreadable messages. `viewer` restricts them to one account's.
pub(super) fn alarms(node: &str, viewer: Option<&str>, unreadable: &[UnreadableMessages]) -> Vec<Alarm> {
    unreadable
        .iter()
        .filter(|messages| viewer.is_none_or(|account| account == messages.account))
        .take(MAX_ALARMS)
        .map(|messages| {
            alarm(
                Critical,
                "messages_unreadable",
                Some(node),
                describe(node, messages),
            )
        })
        .collect()
}

fn describe(node: &str, messages: &UnreadableMessages) -> String {
    let mut ranges = Vec::from_iter(messages.sequences.iter().take(MAX_RANGES).map(|range| {
        if range.start() == range.end() {
            range.start().to_string()
        } else {
            format!("{}-{}", range.start(), range.end())
        }
    }));
    if messages.sequences.len() > MAX_RANGES {
        ranges.push("and more".to_owned());
    }
    let outlook = if messages.is_lost {
        "No replica has a good copy: consumers wait until you run mainstem cluster accept-loss"
    } else {
        "It is waiting for a replica with a good copy"
    };
    format!(
        "Node {node} cannot read these sequences of stream {} in account {}: {}. {outlook}.",
        messages.stream,
        messages.account,
        ranges.join(", ")
    )
}

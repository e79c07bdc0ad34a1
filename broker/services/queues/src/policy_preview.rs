//! Predicts what an account's policies do to its queues, without changing them.

use mainstem_streams::config::StreamConfig;

use crate::policies::{applied_policy_name, apply_rules, compile};
use crate::{Policy, is_stream_queue, policy_of, queue_of};

/// A queue whose settings differ from those that the policies give it.
pub struct PolicyEffect {
    pub queue: String,
    /// The policy that the queue has, and the one that it gets.
    pub policies: [Option<Box<str>>; 2],
    /// The ways in which the new settings can delete messages.
    pub data_loss: Vec<&'static str>,
}

/// Returns the effects of an account's policies on the streams of its queues.
pub async fn preview_policies(mut policies: Vec<Policy>, queues: Vec<&StreamConfig>) -> Vec<PolicyEffect> {
    // Names decide between equal priorities.
    policies.sort_by(|one, other| one.name.cmp(&other.name));
    let rules = compile(&policies);
    let mut effects = Vec::new();
    for before in queues {
        tokio::task::coop::consume_budget().await;
        let queue = queue_of(&before.name).unwrap_or_default();
        let mut after = before.clone();
        if apply_rules(&rules, &queue, &mut after) {
            effects.push(PolicyEffect {
                queue,
                policies: [before, &after].map(|config| applied_policy_name(&config.metadata)),
                data_loss: data_loss(before, &after),
            });
        }
    }
    effects
}

fn data_loss(before: &StreamConfig, after: &StreamConfig) -> Vec<&'static str> {
    let [old, new] = [before, after].map(policy_of);
    let lowers = |old: Option<u64>, new: Option<u64>| new.unwrap_or(u64::MAX) < old.unwrap_or(u64::MAX);
    let lowers_retention = |old: i64, new: i64| new > 0 && (old <= 0 || new < old);
    let checks = if is_stream_queue(&before.metadata) {
        vec![
            (
                lowers_retention(before.max_age_ns, after.max_age_ns),
                "max-age is lower",
            ),
            (
                lowers_retention(before.max_bytes, after.max_bytes),
                "max-length-bytes is lower",
            ),
        ]
    } else {
        vec![
            (lowers(old.max_age_ns, new.max_age_ns), "message-ttl is lower"),
            (
                lowers(old.max_msgs, new.max_msgs),
                "max-length drops messages earlier",
            ),
            (
                lowers(old.max_bytes, new.max_bytes),
                "max-length-bytes drops messages earlier",
            ),
            (
                lowers(old.max_deliver, new.max_deliver),
                "delivery-limit is lower",
            ),
            (lowers(old.unused_ns, new.unused_ns), "expires is lower"),
            (
                old.has_dead_letter_target && !new.has_dead_letter_target,
                "dead-letter-exchange is removed",
            ),
        ]
    };
    checks
        .into_iter()
        .filter_map(|(applies, reason)| applies.then_some(reason))
        .collect()
}

//! Validation of priority groups, flow control acknowledgements and direct consumers, with nats-server's errors.

use super::OWNED_KEY;
use super::{AckPolicy, ConsumerConfig, PriorityPolicy};
use crate::error::Error;

const DEFAULT_PRIORITY_TIMEOUT_NS: i64 = 120_000_000_000;
const FLOW_CONTROL_HEARTBEAT_NS: i64 = 1_000_000_000;
const MAX_GROUP_NAME_BYTES: usize = 16;

impl ConsumerConfig {
    pub(super) fn fill_policy_defaults(&mut self, pedantic: bool) {
        if self.priority_policy == PriorityPolicy::PinnedClient && self.priority_timeout_ns == 0 {
            self.priority_timeout_ns = DEFAULT_PRIORITY_TIMEOUT_NS;
        }
        if self.ack_policy == AckPolicy::FlowControl && !pedantic {
            self.flow_control = true;
            self.idle_heartbeat_ns = FLOW_CONTROL_HEARTBEAT_NS;
        }
    }

    pub(super) fn check_flow_control_acks(&self) -> Result<(), Error> {
        if self.ack_policy != AckPolicy::FlowControl {
            return Ok(());
        }
        let needs = |holds, code, requirement| {
            require(
                holds,
                code,
                &format!("flow control ack policy requires {requirement}"),
            )
        };
        needs(self.is_push(), 10218, "a push based consumer")?;
        needs(self.flow_control, 10219, "flow control")?;
        if self.idle_heartbeat_ns != FLOW_CONTROL_HEARTBEAT_NS {
            return Err(Error::InvalidStream(
                "flow control ack policy heartbeat needs to be 1s".into(),
            ));
        }
        needs(self.max_ack_pending > 0, 10220, "max ack pending")?;
        needs(
            self.ack_wait_ns == 0 && self.backoff_ns.is_empty(),
            10221,
            "unset ack wait",
        )?;
        needs(self.max_deliver <= 0, 10222, "unset max deliver")
    }

    pub(super) fn check_direct(&self) -> Result<(), Error> {
        if !self.direct {
            return Ok(());
        }
        require(
            self.is_push(),
            10090,
            "consumer direct requires a push based consumer",
        )?;
        require(
            !self.is_durable(),
            10091,
            "consumer direct requires an ephemeral consumer",
        )
    }

    pub(super) fn check_priority(&self) -> Result<(), Error> {
        let groups = &self.priority_groups;
        if self.priority_policy == PriorityPolicy::None {
            require(
                groups.is_empty(),
                10196,
                "consumer can not have priority groups when policy is none",
            )?;
            return require(
                self.priority_timeout_ns == 0,
                10197,
                "PinnedTTL cannot be set when PriorityPolicy is none",
            );
        }
        self.check_unmanaged()?;
        require(
            !self.is_push(),
            10178,
            "priority groups can not be used with push consumers",
        )?;
        require(
            !groups.is_empty(),
            10159,
            "Setting PriorityPolicy requires at least one PriorityGroup to be set",
        )?;
        groups.iter().try_for_each(|group| check_group_name(group))
    }

    /// Fails if the consumer belongs to a queue, mirror or source. Such consumers cannot be paused, reset or given priority
    /// groups.
    pub fn check_unmanaged(&self) -> Result<(), Error> {
        let is_managed = self.metadata.contains_key(OWNED_KEY) || self.holder().is_some() || self.is_share();
        require(
            !is_managed,
            10003,
            "consumer belongs to a queue, mirror or source",
        )
    }
}

pub fn check_group_name(name: &str) -> Result<(), Error> {
    require(!name.is_empty(), 10161, "Group name cannot be an empty string")?;
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"/_=-".contains(&byte);
    require(
        name.len() <= MAX_GROUP_NAME_BYTES && name.bytes().all(is_allowed),
        10162,
        "Valid priority group name must match A-Z, a-z, 0-9, -_/=)+ and may not exceed 16 characters",
    )
}

fn require(holds: bool, code: u16, text: &str) -> Result<(), Error> {
    if holds {
        Ok(())
    } else {
        Err(Error::api(400, code, text.to_owned()))
    }
}

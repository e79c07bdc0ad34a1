//! Stored form of a classic group.

use std::time::{Duration, Instant};

use mainstem_rpc::topics::{ClassicGroup, ClassicMember, MemberProtocol};
use wire_kafka::messages::GroupProtocol;

use super::{Caller, Group, Member, State};

impl Group {
    /// Converts the group to its stored form. New members of an unfinished rebalance are left out: they own nothing, and may not
    /// even know their IDs.
    pub(crate) fn to_stored(&self) -> ClassicGroup {
        let is_stable = self.state == State::Stable;
        let protocol = |GroupProtocol { name, metadata }| MemberProtocol { name, metadata };
        let members = self
            .members
            .iter()
            .filter(|(_, member)| is_stable || !member.assignment.is_empty());
        let members = members.map(|(id, member)| ClassicMember {
            id: id.clone(),
            instance: member.instance.clone(),
            client_id: member.client.client_id.clone(),
            host: member.client.host.clone(),
            session_ms: member.session_timeout.as_millis() as u32,
            rebalance_ms: member.rebalance_timeout.as_millis() as u32,
            protocols: member.protocols.iter().cloned().map(protocol).collect(),
            assignment: member.assignment.clone(),
        });
        ClassicGroup {
            is_stable,
            generation: self.generation,
            protocol_type: self.protocol_type.clone(),
            protocol: self.protocol.clone(),
            leader: self.leader.clone(),
            members: members.collect(),
        }
    }

    /// Restores a group. An unfinished rebalance restarts, and members can still commit during it.
    pub(crate) fn restore(stored: ClassicGroup, now: Instant) -> Self {
        if stored.members.is_empty() {
            return Self::default();
        }
        let protocol = |MemberProtocol { name, metadata }| GroupProtocol { name, metadata };
        let members = stored.members.into_iter().map(|stored| {
            let member = Member {
                instance: stored.instance,
                client: Caller {
                    client_id: stored.client_id,
                    host: stored.host,
                    ..Caller::default()
                },
                session_timeout: Duration::from_millis(stored.session_ms.into()),
                rebalance_timeout: Duration::from_millis(stored.rebalance_ms.into()),
                protocols: stored.protocols.into_iter().map(protocol).collect(),
                assignment: stored.assignment,
                last_seen: now,
                join_responder: None,
                sync_responder: None,
            };
            (stored.id, member)
        });
        let mut group = Self {
            state: State::Stable,
            generation: stored.generation,
            protocol_type: stored.protocol_type,
            protocol: stored.protocol,
            leader: stored.leader,
            members: members.collect(),
            ..Self::default()
        };
        if !stored.is_stable {
            group.start_rebalance(now);
        }
        group
    }
}

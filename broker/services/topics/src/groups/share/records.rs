//! Fetching and acknowledging a share group's records, on the partition's leader.

use std::ops::RangeInclusive;

use bytes::Bytes;
use mainstem_streams::share::{AcquiredRange, LockHolder, SettleError, Settlement, Share, Verdict};
use mainstem_streams::{Error, LeaderLocation};
use wire_kafka::ErrorCode;
use wire_kafka::messages::{AcknowledgementBatch, AcquiredRecords};

use crate::error::{Refused, kafka_code, plain};
use crate::records::convert::offset_of;
use crate::records::{Fetch, spans};
use crate::scope::Scope;
use crate::service::count;
use crate::settings::group::GroupSettings;
use crate::topic::{Topic, TopicId};

/// The verdicts, by their acknowledgement type in Kafka's protocol.
const VERDICTS: [Verdict; 5] = [
    Verdict::Gap,
    Verdict::Accept,
    Verdict::Release,
    Verdict::Reject,
    Verdict::Renew,
];

/// A share group's partition that this node leads, and that the principal may read.
pub struct SharePartition {
    pub share: Share,
    topic: Topic,
}

/// The records of one partition for a response.
pub struct SharedRecords {
    pub batches: Vec<Bytes>,
    pub acquired: Vec<AcquiredRecords>,
    /// The sequences to [confirm](Share::confirm_sent) when the response is sent.
    pub seqs: RangeInclusive<u64>,
}

impl Scope<'_> {
    /// Checks the permission on a group, and that a share group can have its name.
    pub fn authorize_share_group(&self, group: &str) -> Result<(), Refused> {
        self.authorize_group(group).map_err(plain)?;
        super::check_name(group)
    }

    /// Looks up a partition for a group that has been [authorized](Self::authorize_share_group).
    pub fn share_partition(
        &self,
        group: &str,
        topic: &TopicId,
        partition: i32,
    ) -> Result<SharePartition, ErrorCode> {
        let streams = &self.store.streams;
        let topic = Topic::find_by_id(streams, self.account(), topic).ok_or(ErrorCode::UNKNOWN_TOPIC_ID)?;
        let stream = self.partition(Some(&topic), partition, Topic::may_read)?;
        if streams.cluster().leader_location(&stream) != LeaderLocation::Local {
            return Err(ErrorCode::NOT_LEADER_OR_FOLLOWER);
        }
        let share = Share::new(stream, group);
        Ok(SharePartition { share, topic })
    }

    /// How long a lock on a record of the partition lasts. `None` if the group does not read the partition.
    pub fn lock_duration_ms(&self, partition: &SharePartition) -> Option<i32> {
        let config = self.store.streams.consumers().share_config(&partition.share)?;
        Some((config.ack_wait_ns / 1_000_000) as i32)
    }

    /// Submits acknowledgements, which take effect together or not at all. The future only waits for their commit.
    /// `is_renewal` is the request's announcement that it renews locks.
    pub fn acknowledge<'a>(
        &'a self,
        partition: &SharePartition,
        holder: LockHolder,
        batches: &[AcknowledgementBatch],
        is_renewal: bool,
    ) -> Result<impl Future<Output = Result<(), Refused>> + use<'a>, Refused> {
        let settlements =
            to_settlements(batches).map_err(|reason| (ErrorCode::INVALID_REQUEST, reason.to_owned()))?;
        let share = partition.share.clone();
        let renews = settlements
            .iter()
            .any(|settlement| settlement.verdict == Verdict::Renew);
        if renews && !is_renewal {
            let reason = "a request that renews locks must set IsRenewAck";
            return Err((ErrorCode::INVALID_REQUEST, reason.to_owned()));
        }
        if renews
            && let Some(config) = self.store.streams.consumers().share_config(&share)
            && !GroupSettings::from_consumer_config(&config).allows_renewal()
        {
            let reason = "the group does not allow renewals (share.renew.acknowledge.enable)";
            return Err((ErrorCode::INVALID_RECORD_STATE, reason.to_owned()));
        }
        let traced = spans::is_traced(&partition.topic).then(|| settlements.clone());
        let committed = share.settle(holder, settlements);
        let scope: Scope<'a> = *self;
        Ok(async move {
            committed.await.map_err(|error| match error {
                SettleError::NotLocked => {
                    let reason = "the member does not hold the lock of a record: it has expired, or the leader has changed";
                    (ErrorCode::INVALID_RECORD_STATE, reason.to_owned())
                }
                SettleError::NotAvailable => plain(ErrorCode::NOT_LEADER_OR_FOLLOWER),
            })?;
            for settlement in traced.iter().flatten() {
                scope.trace_settlement(&share, settlement);
            }
            Ok(())
        })
    }

    /// Reads the records that `holder` has acquired. Those that do not fit in `fetch`, or cannot be read, are given back.
    #[crate::boxed]
    pub async fn read_acquired(
        &self,
        fetch: &mut Fetch,
        partition: &SharePartition,
        holder: LockHolder,
        acquired: Result<Vec<AcquiredRange>, Error>,
    ) -> Result<SharedRecords, Refused> {
        let ranges = acquired.map_err(|error| match error {
            Error::ConsumerNotFound => {
                let reason = "the group does not read this partition yet";
                (ErrorCode::UNKNOWN_TOPIC_OR_PARTITION, reason.to_owned())
            }
            error => plain(kafka_code(&error)),
        })?;
        let stream = partition.share.stream();
        let read = fetch.read_ranges(self, &partition.topic, stream, &ranges).await;
        let last_read = read.as_ref().map_or(0, |read| read.last_seq);
        let withheld_seq = read
            .as_ref()
            .ok()
            .and_then(|read| read.withheld_seq)
            .unwrap_or(last_read);
        // A withheld record counts as a failed delivery. It thus reaches another member, or else the delivery limit.
        give_back(
            &partition.share,
            holder,
            &ranges,
            last_read + 1..=withheld_seq,
            Verdict::Release,
        );
        give_back(
            &partition.share,
            holder,
            &ranges,
            withheld_seq + 1..=u64::MAX,
            Verdict::Unsent,
        );
        let mut records = SharedRecords {
            batches: read.map_err(plain)?.batches,
            acquired: Vec::new(),
            seqs: ranges.first().map_or(1, |range| range.first_seq)..=last_read,
        };
        let mut delivered = 0;
        for range in ranges.iter().take_while(|range| range.first_seq <= last_read) {
            let last_seq = range.last_seq.min(last_read);
            let length = last_seq - range.first_seq + 1;
            delivered += length;
            if range.deliveries > 1 {
                count(&self.store.counts.share_redeliveries, length);
            }
            records.acquired.push(AcquiredRecords {
                first_offset: offset_of(range.first_seq),
                last_offset: offset_of(last_seq),
                delivery_count: range.deliveries.try_into().unwrap_or(i16::MAX),
            });
        }
        fetch
            .consumed
            .push((partition.topic.name.clone(), stream.id(), delivered));
        Ok(records)
    }
}

/// Unlocks the acquired records in `seqs`.
fn give_back(
    share: &Share,
    holder: LockHolder,
    ranges: &[AcquiredRange],
    seqs: RangeInclusive<u64>,
    verdict: Verdict,
) {
    let settlements = ranges.iter().map(|range| Settlement {
        seqs: range.first_seq.max(*seqs.start())..=range.last_seq.min(*seqs.end()),
        verdict,
    });
    let settlements = Vec::from_iter(settlements.filter(|settlement| !settlement.seqs.is_empty()));
    if !settlements.is_empty() {
        // If this fails, the locks are already gone.
        drop(share.settle(holder, settlements));
    }
}

fn to_settlements(batches: &[AcknowledgementBatch]) -> Result<Vec<Settlement>, &'static str> {
    let mut settlements: Vec<Settlement> = Vec::new();
    for batch in batches {
        let seqs = to_seqs(batch).ok_or("an acknowledgement has an invalid range of offsets")?;
        if settlements
            .last()
            .is_some_and(|last| last.seqs.end() >= seqs.start())
        {
            return Err("acknowledgements must be in ascending order, and must not overlap");
        }
        let length = seqs.end() - seqs.start() + 1;
        if batch.types.len() != 1 && batch.types.len() as u64 != length {
            return Err("an acknowledgement must have one type, or one for each offset");
        }
        let mut first = *seqs.start();
        for run in batch.types.chunk_by(PartialEq::eq) {
            let verdict = usize::try_from(run[0]).ok().and_then(|index| VERDICTS.get(index));
            let length = if batch.types.len() == 1 {
                length
            } else {
                run.len() as u64
            };
            settlements.push(Settlement {
                seqs: first..=first + length - 1,
                verdict: *verdict.ok_or("unknown acknowledgement type")?,
            });
            first += length;
        }
    }
    Ok(settlements)
}

fn to_seqs(batch: &AcknowledgementBatch) -> Option<RangeInclusive<u64>> {
    let first = u64::try_from(batch.first_offset).ok()?;
    let last = u64::try_from(batch.last_offset).ok()?;
    (first <= last).then_some(first + 1..=last + 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn convert(batches: &[(i64, i64, &[i8])]) -> Option<Vec<(RangeInclusive<u64>, Verdict)>> {
        let batches = batches
            .iter()
            .map(|&(first_offset, last_offset, types)| AcknowledgementBatch {
                first_offset,
                last_offset,
                types: types.to_vec(),
            });
        let settlements = to_settlements(&Vec::from_iter(batches)).ok()?;
        Some(Vec::from_iter(
            settlements.into_iter().map(|item| (item.seqs, item.verdict)),
        ))
    }

    #[test]
    fn acknowledgements_become_ranges_of_sequences() {
        let expected = [
            (1..=10, Verdict::Accept),
            (11..=12, Verdict::Release),
            (13..=13, Verdict::Gap),
        ];
        assert_eq!(
            convert(&[(0, 9, &[1]), (10, 12, &[2, 2, 0])]),
            Some(expected.to_vec())
        );
        assert!(convert(&[(0, i64::MAX, &[1])]).is_some());
    }

    #[test]
    fn malformed_acknowledgements_are_refused() {
        assert_eq!(convert(&[(0, 1, &[1]), (1, 2, &[1])]), None);
        for (first, last, types) in [
            (-1, 0, &[1][..]),
            (2, 1, &[1]),
            (0, 0, &[]),
            (0, 2, &[1, 1]),
            (0, 0, &[5]),
            (0, 0, &[-1]),
        ] {
            assert_eq!(convert(&[(first, last, types)]), None, "{first} {last} {types:?}");
        }
    }
}

//! A snapshot of one group, which its leader holds while a backup reads it.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use bytes::Bytes;
use mainstem_raft::Export;
use mainstem_rpc::backup::cursor::Section;
use mainstem_rpc::backup::{Cursor, Omitted, Response, StreamState};
use mainstem_storage::StorageError;
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};

use super::Backups;
use crate::api::streams::summarize_stream;
use crate::command::{Command, MoveStep, StreamId};
use crate::error::Error;
use crate::integrity::add_range;
use crate::machine::{BlockLoss, BlockRef, Commands, GroupMachine, MsgIdWatermark, OutgoingMove, View};
use crate::meta::OperationId;
use crate::readers::REPAIR_TIMEOUT;
use crate::replica_manager::replica::Replica;
use crate::tier::DOWNLOAD_WAIT;
use crate::{Streams, from_storage};
use mainstem_streams_state::backup::BackupError;

/// Proposals resume after this long, even if the coordinator is gone.
const MAX_PAUSE: Duration = Duration::from_secs(2);
const DRAIN_INTERVAL: Duration = Duration::from_millis(1);
const COORDINATOR_CHECK_INTERVAL: Duration = Duration::from_secs(10);
const RESPONSE_BYTES: usize = 512 << 10;

pub(super) struct GroupCapture {
    replica: Arc<Replica>,
    /// `None` if the replica [is frozen](is_frozen). Its own state machine then serves as the snapshot, which could not be written.
    export: Option<Export>,
    /// A read-only state machine over the snapshot. It is opened on first use, to keep the pause of proposals short.
    machine: OnceLock<Result<Arc<GroupMachine>, Error>>,
    /// Keeps the group's proposals paused until it is dropped.
    pause: Mutex<Option<oneshot::Sender<()>>>,
    /// The damaged messages that were skipped, by stream.
    omitted: Mutex<BTreeMap<u64, Vec<RangeInclusive<u64>>>>,
}

impl Backups {
    pub(super) async fn capture_group(
        &self,
        id: OperationId,
        group: u32,
        pauses: bool,
    ) -> Result<(), BackupError> {
        let service = self.service()?;
        let replica = self.replicas.get(group).ok_or(Error::NotAvailable)?;
        let is_frozen = is_frozen(&service, &replica);
        if !is_frozen && !replica.is_leader() {
            return Err(Error::NotAvailable.into());
        }
        let pause = (pauses && !is_frozen).then(|| pause_proposals(&replica));
        let export = if is_frozen {
            None
        } else if pauses {
            let drained = timeout(MAX_PAUSE, export_drained(&replica)).await;
            Some(drained.map_err(|_| Error::NotAvailable)??)
        } else {
            service.cluster().replica_barrier(&replica).await?;
            Some(replica.group.export().await?)
        };
        let capture = GroupCapture {
            replica,
            export,
            machine: OnceLock::new(),
            pause: Mutex::new(pause),
            omitted: Mutex::default(),
        };
        let mut captures = self.captures.lock();
        if !captures.contains_key(&id) {
            tokio::spawn(release_when_abandoned(Arc::downgrade(&service), id));
        }
        captures.entry(id).or_default().insert(group, Arc::new(capture));
        Ok(())
    }
}

/// Whether the replica has the group's committed state, and that cannot change because its only copy is in a read-only store.
fn is_frozen(service: &Streams, replica: &Replica) -> bool {
    if service.is_clustered() {
        replica.group.is_read_only_sole_voter()
    } else {
        matches!(service.log.is_full(), Some(StorageError::ReadOnly(_)))
    }
}

fn pause_proposals(replica: &Replica) -> oneshot::Sender<()> {
    let proposals = Arc::clone(&replica.proposals);
    let (resume, resumed) = oneshot::channel();
    proposals.pause();
    tokio::spawn(async move {
        let _ = timeout(MAX_PAUSE, resumed).await;
        proposals.resume();
    });
    resume
}

/// Waits until the entries proposed before the pause are applied, then exports the group's state.
async fn export_drained(replica: &Replica) -> Result<Export, BackupError> {
    loop {
        let metrics = replica.group.metrics();
        if metrics.applied == metrics.last_index {
            let export = replica.group.export().await?;
            if export.applied == replica.group.metrics().last_index {
                return Ok(export);
            }
        }
        sleep(DRAIN_INTERVAL).await;
    }
}

async fn release_when_abandoned(streams: Weak<Streams>, id: OperationId) {
    loop {
        sleep(COORDINATOR_CHECK_INTERVAL).await;
        let Some(streams) = streams.upgrade() else { return };
        let is_held = streams.backups.captures.lock().contains_key(&id);
        if !is_held || !streams.backups.is_running(id).await {
            streams.backups.captures.lock().remove(&id);
            return;
        }
    }
}

impl GroupCapture {
    /// Succeeds only if the snapshot was still the group's committed state when this was called.
    pub(super) async fn confirm(&self, streams: &Streams) -> Result<(), Error> {
        let _pause = self.pause.lock().take();
        let Some(export) = &self.export else { return Ok(()) };
        streams.cluster().replica_barrier(&self.replica).await?;
        (self.replica.group.metrics().last_index == export.applied)
            .then_some(())
            .ok_or(Error::NotAvailable)
    }

    /// Returns the state of each of these streams in the snapshot, omitting those that it lacks.
    pub(super) async fn describe(self: Arc<Self>, ids: Vec<u64>) -> Result<Response, BackupError> {
        self.run_on_reader_thread(move |machine| {
            let mut response = Response::default();
            for id in ids {
                if !machine.with(|view| {
                    view.stream(StreamId(id))
                        .is_some_and(|stream| stream.is_complete())
                }) {
                    continue;
                }
                let state = machine.with(|view| summarize_stream(view, StreamId(id)))?;
                let state = StreamState {
                    messages: state.msgs,
                    bytes: state.bytes,
                    first_sequence: state.first_seq,
                    first_ns: state.first_ts_ns,
                    last_sequence: state.last_seq,
                    last_ns: state.last_ts_ns,
                    subjects: state.num_subjects,
                    deleted: state.num_deleted,
                    consumers: state.consumers as u64,
                };
                response.states.insert(id, state);
            }
            Ok(response)
        })
        .await
    }

    pub(super) async fn read(self: Arc<Self>, mut cursor: Cursor) -> Result<Response, BackupError> {
        if cursor.section() == Section::Messages {
            cursor.number = self.download_block(&cursor).await?;
        }
        // The first attempt reports all damage that it meets, so that one round of repairs covers it.
        let (response, has_skipped) = Arc::clone(&self).read_once(cursor.clone(), true).await?;
        if !has_skipped {
            return Ok(response);
        }
        if !self
            .replica
            .readers
            .repairs()
            .wait_until_served(REPAIR_TIMEOUT)
            .await
        {
            return Err(Error::NotAvailable.into());
        }
        let may_skip = cursor.omits_damaged;
        Ok(self.read_once(cursor, may_skip).await?.0)
    }

    /// Downloads the block of the cursor's next message, if that is remote. A reader thread must not wait for it. Returns the
    /// sequence to continue at, which is after the block if that is damaged and may be omitted.
    async fn download_block(self: &Arc<Self>, cursor: &Cursor) -> Result<u64, BackupError> {
        let stream = StreamId(cursor.stream);
        let readers = &self.replica.readers;
        let machine = Arc::clone(self)
            .run_on_reader_thread(|machine| Ok(Arc::clone(machine)))
            .await?;
        let missing = |view: &mut View| view.missing_block(stream, cursor.number).map_err(from_storage);
        let Some(request) = readers.lookup(&machine, missing).await? else {
            return Ok(cursor.number);
        };
        let download = readers.tier().request(&request);
        if timeout(DOWNLOAD_WAIT, download.clone().finish()).await == Ok(true) {
            return Ok(cursor.number);
        }
        if !download.is_damaged() {
            return Err(Error::NotAvailable.into());
        }
        let BlockRef {
            name,
            offset,
            last_seq,
            ..
        } = request.block;
        if !cursor.omits_damaged {
            let reason = format!("the object {name} in tiered storage is damaged at byte {offset}");
            return Err(BackupError::Failed(reason));
        }
        let loss = |view: &mut View| {
            view.lost_with_block(stream, cursor.number..=last_seq)
                .map_err(from_storage)
        };
        let BlockLoss { seqs, next_seq } = readers.lookup(&machine, loss).await?;
        let mut by_stream = self.omitted.lock();
        let omitted = by_stream.entry(stream.0).or_default();
        omitted.retain(|seqs| *seqs.start() < cursor.number);
        omitted.extend(seqs);
        Ok(next_seq)
    }

    /// Also returns whether it has skipped a damaged message.
    async fn read_once(
        self: Arc<Self>,
        cursor: Cursor,
        may_skip: bool,
    ) -> Result<(Response, bool), BackupError> {
        Arc::clone(&self)
            .run_on_reader_thread(move |machine| {
                let stream = cursor.stream;
                let mut by_stream = self.omitted.lock();
                let omitted = by_stream.entry(stream).or_default();
                // A repeated read may find some of its messages repaired.
                if matches!(cursor.section(), Section::Start | Section::Messages) {
                    omitted.retain(|seqs| *seqs.start() < cursor.number);
                }

                let mut has_skipped = false;
                let mut response = Response {
                    next: Some(cursor),
                    ..Response::default()
                };
                let mut len = 0;
                while len < RESPONSE_BYTES
                    && let Some(cursor) = response.next.take()
                {
                    let mut skipped = Vec::new();
                    let skip = |seq| {
                        add_range(&mut skipped, seq..=seq);
                        may_skip
                    };
                    let (commands, next) = match read_section(machine, cursor.clone(), omitted, skip) {
                        // The next message is remote. The next request starts with its download.
                        Err(Error::NotAvailable) => {
                            response.next = Some(cursor);
                            break;
                        }
                        read => read?,
                    };
                    has_skipped |= !skipped.is_empty();
                    omitted.extend(skipped);
                    let bytes = Bytes::from(commands.bytes);
                    let mut start = 0;
                    for end in commands.ends {
                        response.commands.push(bytes.slice(start..end as usize));
                        start = end as usize;
                    }
                    (response.next, len) = (next, len + bytes.len());
                }
                if response.next.is_none() {
                    let listed = |seqs: &RangeInclusive<u64>| Omitted {
                        first: *seqs.start(),
                        last: *seqs.end(),
                        ..Omitted::default()
                    };
                    response.omitted = omitted.iter().map(listed).collect();
                }
                Ok((response, has_skipped))
            })
            .await
    }

    async fn run_on_reader_thread<R: Send + 'static>(
        self: Arc<Self>,
        read: impl FnOnce(&Arc<GroupMachine>) -> Result<R, Error> + Send + 'static,
    ) -> Result<R, BackupError> {
        let readers = self.replica.readers.clone();
        let read = move || -> Result<R, Error> {
            let Some(export) = &self.export else {
                return read(&self.replica.machine);
            };
            let open = || {
                GroupMachine::open(
                    self.replica.group.id(),
                    Arc::clone(&self.replica.log),
                    Arc::clone(&export.state),
                    || (),
                )
                .inspect(|machine| machine.set_block_cache(Arc::clone(self.replica.readers.tier().blocks())))
                .map_err(from_storage)
            };
            let machine = self.machine.get_or_init(open).clone()?;
            read(&machine)
        };
        Ok(readers.run(read).await??)
    }
}

/// Returns the next commands from `cursor`, and the cursor to continue at. `skip` decides on each damaged message, and `omitted`
/// has those skipped before.
fn read_section(
    machine: &GroupMachine,
    cursor: Cursor,
    omitted: &[RangeInclusive<u64>],
    skip: impl FnMut(u64) -> bool,
) -> Result<(Commands, Option<Cursor>), Error> {
    let leaving = OutgoingMove::backup(StreamId(cursor.stream));
    let at = |section: Section, number| {
        Some(Cursor {
            section: section.into(),
            number,
            key: None,
            ..cursor
        })
    };
    Ok(match cursor.section() {
        Section::Start => (
            encode_commands(
                machine
                    .with(|view| view.prepare_step(leaving))
                    .map_err(from_storage)?,
            ),
            at(Section::Messages, 0),
        ),
        Section::Messages => match leaving
            .readable_messages(machine, cursor.number, RESPONSE_BYTES, skip)
            .map_err(from_storage)?
        {
            (commands, next) if !commands.is_empty() => (commands, at(Section::Messages, next)),
            _ => {
                let up_to = machine
                    .with(|view| view.stream(leaving.stream).map(|stream| stream.last_seq))
                    .ok_or(Error::StreamNotFound)?;
                (
                    encode_commands([leaving.step(MoveStep::Skip { up_to })]),
                    at(Section::MessageIds, 0),
                )
            }
        },
        Section::MessageIds => {
            let mut key = cursor.key.as_deref().map(<[u8]>::to_vec);
            let commands = machine
                .with(|view| leaving.msg_ids(view, MsgIdWatermark::default(), &mut key, RESPONSE_BYTES))
                .map_err(from_storage)?;
            match key {
                Some(key) => (
                    commands,
                    Some(Cursor {
                        key: Some(key.into()),
                        ..cursor
                    }),
                ),
                None if cursor.with_consumers => (commands, at(Section::Consumers, 0)),
                None => (commands, at(Section::Producers, 0)),
            }
        }
        Section::Consumers => machine.with(|view| {
            let mut commands = Commands::default();
            let stream = view.stream(leaving.stream);
            for consumer in stream
                .into_iter()
                .flat_map(|stream| stream.consumers())
                .filter(|consumer| consumer.id.0 >= cursor.number)
            {
                if commands.bytes.len() >= RESPONSE_BYTES {
                    return (commands, at(Section::Consumers, consumer.id.0));
                }
                let step = MoveStep::Consumer {
                    consumer: consumer.id,
                    row: consumer.row().encode().into(),
                };
                commands.push(|out| leaving.step(step).encode(out));
            }
            (commands, at(Section::Producers, 0))
        }),
        Section::Producers => match machine
            .with(|view| leaving.writers(view, cursor.number))
            .map_err(from_storage)?
        {
            (commands, Some(next)) => (encode_commands(commands), at(Section::Producers, next)),
            (commands, None) => (encode_commands(commands), at(Section::End, 0)),
        },
        Section::End => {
            let marks = machine
                .with(|view| leaving.forwarding_steps(view))
                .map_err(from_storage)?;
            let mut verify = machine.with(|view| leaving.verify_step(view));
            if let Some(Command::Moving {
                step: MoveStep::Verify { summary, .. },
                ..
            }) = &mut verify
            {
                let (remote, local) =
                    omitted.split_at(omitted.partition_point(|seqs| *seqs.start() < summary.first_seq));
                machine
                    .with(|view| {
                        view.omit_from_summary(leaving.stream, local.iter().cloned().flatten(), summary)?;
                        view.add_remote_to_summary(leaving.stream, remote, summary)
                    })
                    .map_err(from_storage)?;
            }
            (encode_commands(marks.into_iter().chain(verify)), None)
        }
    })
}

fn encode_commands(commands: impl IntoIterator<Item = Command>) -> Commands {
    let mut encoded = Commands::default();
    for command in commands {
        encoded.push(|out| command.encode(out));
    }
    encoded
}

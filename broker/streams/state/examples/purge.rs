//! Measures how long a group is blocked by a bulk removal of messages that each have their own subject: `cargo run --release -p
//! mainstem-streams-state --example purge [messages]`.

use std::error::Error;
use std::sync::Arc;
use std::time::{Duration, Instant};

use mainstem_raft::Machine;
use mainstem_record::{EntryBuilder, Native, Record};
use mainstem_storage::{Batch, Durability, Entry, GroupId, Options, Storage};
use mainstem_streams_model::command::{Command, Conditions, Outcome, Publish, StreamId};
use mainstem_streams_model::config::StreamConfig;
use mainstem_streams_state::machine::GroupMachine;

type Result<T = ()> = std::result::Result<T, Box<dyn Error>>;

/// Trailer that Raft appends to an entry's data: node, term, kind (1: proposed), version.
const RAFT_ENTRY_TRAILER: [u8; 18] = [0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 1, 1];
const STREAM: StreamId = StreamId(1);
const PUBLISHES_PER_ENTRY: u64 = 300;
/// Dirty bytes at which Raft requests a checkpoint.
const CHECKPOINT_BYTES: usize = 4 << 20;

struct Group<'a> {
    store: &'a Storage,
    id: GroupId,
    machine: Arc<GroupMachine>,
}

impl Group<'_> {
    /// Appends and applies an entry. Returns its last outcome and the time taken, including any checkpoint that was due.
    fn apply(&self, entry: EntryBuilder) -> Result<(Outcome, Duration)> {
        let index = self.store.log.bounds(self.id).next;
        let data = entry.finish();
        let stored = Entry {
            index,
            data: [&data[..], &RAFT_ENTRY_TRAILER].concat().into(),
        };
        self.store.log.append(self.id, vec![stored], Box::new(|_| {}));
        let started = Instant::now();
        let outcomes = self.machine.apply(index, &data)?;
        if self.machine.dirty_bytes() > CHECKPOINT_BYTES {
            let mut batch = Batch::default();
            self.machine.checkpoint(&mut batch)?;
            self.store.state.write(batch)?;
            self.machine.written();
        }
        let elapsed = started.elapsed();
        let outcomes = outcomes.downcast::<Vec<Outcome>>().map_err(|_| "no outcomes")?;
        Ok((outcomes.last().cloned().ok_or("no outcome")?, elapsed))
    }

    fn command(&self, command: &Command) -> Result<(Outcome, Duration)> {
        let mut entry = EntryBuilder::new(1 << 50);
        entry.push_with(|out| command.encode(out));
        self.apply(entry)
    }

    /// Stores `messages` messages. Their lengths alternate, so that the index has about one run per message.
    fn fill(&self, messages: u64) -> Result {
        for first in (0..messages).step_by(PUBLISHES_PER_ENTRY as usize) {
            let mut entry = EntryBuilder::new(first);
            for number in first..messages.min(first + PUBLISHES_PER_ENTRY) {
                let subject = format!("a.{number}");
                let native = Native {
                    subject: subject.as_bytes(),
                    payload: &[7; 130][..100 + (number % 2) as usize],
                    ..Native::default()
                };
                let publish = Publish {
                    conditions: Conditions::default(),
                    record: Record::Native(native),
                };
                entry.push_with(|out| publish.encode(STREAM, out));
            }
            self.apply(entry)?;
        }
        Ok(())
    }

    /// Repeats a command until it removes no more messages, and prints the timings.
    fn remove(&self, label: &str, command: &Command) -> Result {
        let mut removed = 0;
        let mut longest = Duration::ZERO;
        let mut times = 0;
        let started = Instant::now();
        loop {
            let (outcome, elapsed) = self.command(command)?;
            longest = longest.max(elapsed);
            times += 1;
            match outcome {
                Outcome::Done { removed: more } | Outcome::Partial { removed: more } if more > 0 => {
                    removed += more
                }
                _ => break,
            }
        }
        println!(
            "{label}: {removed} messages in {:.3} s, {times} commands, the longest {:.1} ms",
            started.elapsed().as_secs_f64(),
            longest.as_secs_f64() * 1e3
        );
        Ok(())
    }
}

fn purge(filter: &str, below_seq: u64, keep: u64) -> Command {
    Command::Purge {
        stream: STREAM,
        filter: filter.into(),
        below_seq,
        keep,
    }
}

fn config(max_msgs: i64) -> StreamConfig {
    StreamConfig {
        name: "s".into(),
        subjects: vec![">".into()],
        max_msgs,
        max_bytes: -1,
        max_msgs_per_subject: -1,
        max_msg_size: -1,
        ..StreamConfig::default()
    }
}

fn main() -> Result {
    let messages: u64 = std::env::args()
        .nth(1)
        .map_or(Ok(1_000_000), |text| text.parse())?;
    let dir = tempfile::tempdir()?;
    let store = &Storage::open(dir.path(), Options::default())?;
    let commands = [
        ("purge", purge("", 0, 0)),
        ("delete", Command::DeleteStream { stream: STREAM }),
        ("purge of a sequence", purge("", messages - 1, 0)),
        ("purge but one", purge("", 0, 1)),
        (
            "expiry",
            Command::Expire {
                stream: STREAM,
                before_ns: 1 << 60,
            },
        ),
        (
            "a lower limit",
            Command::UpdateStream {
                stream: STREAM,
                config: config(10),
            },
        ),
        ("purge of a filter", purge("a.*", 0, 0)),
    ];
    for (number, (label, command)) in (1..).zip(commands) {
        let id = GroupId(number);
        store.log.open_group(id, Durability::Synced)?;
        let machine = GroupMachine::open(id, Arc::clone(&store.log), Arc::clone(&store.state), || {})?;
        let group = Group { store, id, machine };
        group.command(&Command::CreateStream {
            stream: STREAM,
            account: "A".into(),
            config: config(-1),
        })?;
        group.fill(messages)?;
        group.remove(label, &command)?;
    }
    Ok(())
}

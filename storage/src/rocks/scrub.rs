//! The scrub: a thread that verifies the log's segments and then the state, periodically and at a bounded rate.
//!
//! Its progress is saved in the `scrub` file, without an fsync. A pass starts over if that file is invalid.
//!
//! ```text
//! running u8, started u64, completed u64, verified bytes u64, next segment u64, next row's key, CRC32C u32    (little-endian)
//! ```

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::path::PathBuf;
use std::sync::{Arc, Weak};
use std::thread::{self, JoinHandle};
use std::time::{Duration, UNIX_EPOCH};

use bytes::{Buf, BufMut};
use crossbeam::channel::Sender;
use parking_lot::{Condvar, Mutex};

use super::damage::verify_in_use;
use super::op::{Op, call};
use super::recover::{Recovered, read_meta};
use super::shared::Shared;
use super::state::RocksState;
use crate::integrity::ScrubStatus;
use crate::log::StorageError;
use crate::segment_index::COLD_FLAG;
use crate::watermark::evict_page_cache;

/// Bytes that the scrub verifies between two rate-limiting pauses.
const STEP_BYTES: u64 = 1 << 20;
/// Delay before a scrub continues after an error.
const RETRY_DELAY: Duration = Duration::from_secs(10);

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Progress {
    is_running: bool,
    /// When the current or last scrub started. Before the first scrub, the time from which the interval is counted.
    started_unix_s: u64,
    completed_unix_s: u64,
    verified_bytes: u64,
    next_segment: u64,
    next_row: Vec<u8>,
}

impl Progress {
    fn encode(&self) -> Vec<u8> {
        let mut out = vec![u8::from(self.is_running)];
        for field in [
            self.started_unix_s,
            self.completed_unix_s,
            self.verified_bytes,
            self.next_segment,
        ] {
            out.put_u64_le(field);
        }
        out.extend(&self.next_row);
        out.put_u32_le(crc_fast::crc32_iscsi(&out));
        out
    }

    fn decode(bytes: &[u8]) -> Option<Progress> {
        let (mut fields, checksum) = bytes.split_last_chunk()?;
        if *checksum != crc_fast::crc32_iscsi(fields).to_le_bytes() {
            return None;
        }
        Some(Progress {
            is_running: fields.try_get_u8().ok()? != 0,
            // A time from a clock that was ahead must not postpone the next pass.
            started_unix_s: fields.try_get_u64_le().ok()?.min(now_unix_s()),
            completed_unix_s: fields.try_get_u64_le().ok()?,
            verified_bytes: fields.try_get_u64_le().ok()?,
            next_segment: fields.try_get_u64_le().ok()?,
            next_row: fields.to_vec(),
        })
    }

    fn start_pass(&mut self) {
        if !self.is_running {
            *self = Progress {
                is_running: true,
                started_unix_s: now_unix_s(),
                completed_unix_s: self.completed_unix_s,
                ..Progress::default()
            };
        }
    }

    fn due_unix_s(&self, interval: Duration) -> Option<u64> {
        if self.is_running {
            return Some(self.started_unix_s);
        }
        (!interval.is_zero()).then(|| self.started_unix_s.saturating_add(interval.as_secs().max(1)))
    }
}

#[derive(Default)]
struct Control {
    progress: Progress,
    total_bytes: u64,
    is_stopping: bool,
}

/// Handle to the scrub thread. Dropping it stops the thread.
pub struct Scrubber {
    scrub: Arc<Scrub>,
    thread: Option<JoinHandle<()>>,
}

struct Scrub {
    shared: Arc<Shared>,
    state: Weak<RocksState>,
    ops: Sender<Op>,
    file: PathBuf,
    control: Mutex<Control>,
    changed: Condvar,
}

impl Scrubber {
    pub fn spawn(
        shared: Arc<Shared>,
        state: Weak<RocksState>,
        ops: Sender<Op>,
        file: PathBuf,
    ) -> io::Result<Scrubber> {
        let progress = match fs::read(&file) {
            Err(error) if error.kind() == ErrorKind::NotFound => Progress {
                started_unix_s: now_unix_s(),
                ..Progress::default()
            },
            read => read
                .ok()
                .and_then(|bytes| Progress::decode(&bytes))
                .unwrap_or_default(),
        };
        let control = Mutex::new(Control {
            progress,
            ..Control::default()
        });
        let scrub = Arc::new(Scrub {
            shared,
            state,
            ops,
            file,
            control,
            changed: Condvar::new(),
        });
        if !scrub.shared.options.scrub_interval.is_zero() && !scrub.file.exists() {
            scrub.save();
        }
        let running = scrub.clone();
        let thread = thread::Builder::new()
            .name("scrub".into())
            .spawn(move || running.run())?;
        Ok(Scrubber {
            scrub,
            thread: Some(thread),
        })
    }

    pub fn start_pass(&self) {
        if self.scrub.shared.read_only().is_none() {
            self.scrub.control.lock().progress.start_pass();
            self.scrub.changed.notify_one();
        }
    }

    pub fn status(&self) -> ScrubStatus {
        let shared = &self.scrub.shared;
        let Control {
            progress,
            total_bytes,
            ..
        } = &*self.scrub.control.lock();
        ScrubStatus {
            is_running: progress.is_running && shared.read_only().is_none(),
            verified_bytes: progress.verified_bytes,
            total_bytes: progress.verified_bytes.max(*total_bytes),
            completed_unix_s: progress.completed_unix_s,
            due_unix_s: progress.due_unix_s(shared.options.scrub_interval).unwrap_or(0),
        }
    }
}

impl Drop for Scrubber {
    fn drop(&mut self) {
        self.scrub.control.lock().is_stopping = true;
        self.scrub.changed.notify_one();
        // Wait for the scrub thread to exit. It returns no result.
        let _ = self.thread.take().map(JoinHandle::join);
    }
}

impl Scrub {
    fn run(&self) {
        while self.wait_until_due() && self.shared.read_only().is_none() {
            if let Err(error) = self.run_pass()
                && !self.control.lock().is_stopping
            {
                tracing::warn!("scrub interrupted: {error}");
                self.pause(RETRY_DELAY);
            }
        }
    }

    /// Waits until a scrub is due or requested. Returns `false` if the store is closing.
    fn wait_until_due(&self) -> bool {
        let mut control = self.control.lock();
        while !control.is_stopping && !control.progress.is_running {
            let due = control.progress.due_unix_s(self.shared.options.scrub_interval);
            match due.map(|due| due.saturating_sub(now_unix_s())) {
                None => self.changed.wait(&mut control),
                Some(0) => control.progress.start_pass(),
                Some(seconds) => drop(self.changed.wait_for(&mut control, Duration::from_secs(seconds))),
            }
        }
        !control.is_stopping
    }

    fn run_pass(&self) -> Result<(), StorageError> {
        let shared = &*self.shared;
        let start = self.control.lock().progress.clone();
        self.save();
        // The WAL cannot be verified while it is in use. Closing the segment writes its frames again, from memory.
        if start.next_segment == 0 && shared.space.is_full().is_none() {
            call(Some(&self.ops), |done| Op::CloseSegment {
                clears_wal: false,
                done,
            })?;
        }
        let mut total_bytes = start.verified_bytes + self.state()?.table_bytes();
        let mut segments = BTreeSet::new();
        for group in shared.groups.load().values() {
            for run in group
                .lock()
                .runs
                .iter()
                .filter(|run| run.segment >= start.next_segment)
            {
                segments.insert(run.segment);
                total_bytes += run.bytes;
            }
        }
        self.control.lock().total_bytes = total_bytes;
        // Segments created during the scrub need no check here: the log cleaner verifies the data that it moves into them.
        for segment in segments {
            self.verify_segment(segment)?;
            self.control.lock().progress.next_segment = segment + 1;
            self.save();
        }
        read_meta(&shared.db, &mut Recovered::default()).inspect_err(|error| shared.on_error(error))?;
        self.verify_rows(start.next_row).inspect_err(|error| {
            // Only an existing SST file counts as damaged: the scrub's own RocksDB instance also fails on files being replaced.
            if let StorageError::Damaged { file, .. } = error
                && file.extension().is_some_and(|extension| extension == "sst")
                && file.exists()
            {
                shared.on_error(error);
            }
        })?;
        // Verify the suspect entries now, so that the damage counts are complete when the scrub is reported as finished.
        shared.damage.refresh(shared)?;
        let mut control = self.control.lock();
        control.progress.is_running = false;
        control.progress.completed_unix_s = now_unix_s();
        control.total_bytes = 0;
        tracing::info!(bytes = control.progress.verified_bytes, "scrub completed");
        drop(control);
        self.save();
        Ok(())
    }

    fn verify_rows(&self, mut from: Vec<u8>) -> Result<(), StorageError> {
        let mut state = self.state()?;
        // The block cache may hold all of a small state, and would hide damage on the disk.
        if state.table_bytes() <= self.shared.options.state_cache_bytes as u64 {
            state = Arc::new(state.open_uncached(&self.shared.options)?);
        }
        while let Some(next) = state.verify_page(&from, STEP_BYTES)? {
            self.control.lock().progress.next_row.clone_from(&next);
            self.save();
            self.advance(STEP_BYTES)?;
            from = next;
        }
        Ok(())
    }

    fn verify_segment(&self, segment: u64) -> Result<(), StorageError> {
        let shared = &*self.shared;
        let mut files = shared
            .db
            .frames(segment & COLD_FLAG != 0)?
            .paths(&[segment].into())?;
        files.push(shared.db.blobs.path(segment));
        let evict = || {
            files
                .iter()
                .flat_map(File::open)
                .for_each(|file| evict_page_cache(&file))
        };
        // Cached pages would hide damage on the disk.
        evict();
        for group in shared.groups.load_full().values() {
            let runs = group.lock().runs.in_segment(segment);
            for run in runs {
                let mut next = run.first;
                while next <= run.last {
                    let verified = verify_in_use(shared, group, run, next..u64::MAX, STEP_BYTES)?;
                    for lost in &verified.lost {
                        shared.damage.report(group, lost.indexes.start);
                    }
                    next = verified.next;
                    self.advance(verified.bytes)?;
                }
            }
        }
        evict();
        Ok(())
    }

    /// Counts verified bytes, and pauses for as long as the rate limit requires.
    fn advance(&self, bytes: u64) -> Result<(), StorageError> {
        self.control.lock().progress.verified_bytes += bytes;
        let micros = (bytes * 1_000_000).checked_div(self.shared.options.scrub_bytes_per_s);
        if self.pause(Duration::from_micros(micros.unwrap_or(0))) {
            Ok(())
        } else {
            Err(closing_error())
        }
    }

    /// Sleeps for `time`. Returns `false` early if the store is closing.
    fn pause(&self, time: Duration) -> bool {
        let mut control = self.control.lock();
        self.changed
            .wait_while_for(&mut control, |control| !control.is_stopping, time);
        !control.is_stopping
    }

    fn state(&self) -> Result<Arc<RocksState>, StorageError> {
        self.state.upgrade().ok_or_else(closing_error)
    }

    fn save(&self) {
        let bytes = self.control.lock().progress.encode();
        let new = self.file.with_extension("new");
        if let Err(error) = fs::write(&new, bytes).and_then(|()| fs::rename(&new, &self.file)) {
            tracing::warn!("cannot save the scrub's progress: {error}");
        }
    }
}

fn closing_error() -> StorageError {
    StorageError::Io("the store is closing".into())
}

fn now_unix_s() -> u64 {
    UNIX_EPOCH.elapsed().unwrap_or_default().as_secs()
}

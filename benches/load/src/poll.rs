//! Wrappers for epoll and sleeping.

use std::os::fd::{AsFd, OwnedFd};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use rustix::buffer::spare_capacity;
use rustix::event::Timespec;
use rustix::event::epoll::{self, CreateFlags, Event, EventData, EventFlags};
use rustix::io::Errno;
use rustix::thread::nanosleep;

/// Level-triggered epoll over sockets that the caller owns.
pub struct Poll {
    epoll: OwnedFd,
    events: Vec<Event>,
}

/// A readiness event for the socket registered as `index`.
#[derive(Clone, Copy, Debug)]
pub struct Ready {
    pub index: usize,
    /// Data, the end of the stream or an error is pending.
    pub readable: bool,
    pub writable: bool,
}

/// The readiness events to wait for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Interest {
    Read,
    ReadAndWrite,
}

/// Maximum events returned by one wait.
const MAX_EVENTS: usize = 1024;

impl Poll {
    /// # Errors
    /// The epoll descriptor cannot be created.
    pub fn new() -> Result<Self> {
        let epoll = epoll::create(CreateFlags::CLOEXEC).context("epoll_create1")?;
        Ok(Self {
            epoll,
            events: Vec::with_capacity(MAX_EVENTS),
        })
    }

    /// # Errors
    /// `epoll_ctl` fails.
    pub fn add(&self, socket: impl AsFd, index: usize, interest: Interest) -> Result<()> {
        epoll::add(
            &self.epoll,
            socket,
            EventData::new_u64(index as u64),
            interest.flags(),
        )
        .context("epoll_ctl")
    }

    /// # Errors
    /// `socket` was never added.
    pub fn remove(&self, socket: impl AsFd) -> Result<()> {
        epoll::delete(&self.epoll, socket).context("epoll_ctl")
    }

    /// Waits up to `timeout` for sockets to become ready.
    ///
    /// # Errors
    /// `epoll_wait` fails.
    pub fn wait(&mut self, timeout: Duration) -> Result<impl Iterator<Item = Ready> + '_> {
        self.events.clear();
        match epoll::wait(
            &self.epoll,
            spare_capacity(&mut self.events),
            Some(&timespec(timeout)),
        ) {
            Ok(_) | Err(Errno::INTR) => {}
            Err(error) => return Err(error).context("epoll_wait"),
        }
        Ok(self.events.iter().map(|&Event { flags, data }| Ready {
            index: usize::try_from(data.u64()).unwrap_or(usize::MAX),
            readable: flags.intersects(EventFlags::IN | EventFlags::HUP | EventFlags::ERR),
            writable: flags.contains(EventFlags::OUT),
        }))
    }
}

impl Interest {
    fn flags(self) -> EventFlags {
        match self {
            Self::Read => EventFlags::IN,
            Self::ReadAndWrite => EventFlags::IN | EventFlags::OUT,
        }
    }
}

/// Blocks the thread for `time`. That is safe here: the generator has dedicated threads and no async runtime.
pub fn sleep(time: Duration) {
    // A signal may end the sleep early; all callers recheck their condition.
    let _ = nanosleep(&timespec(time));
}

/// Blocks the thread until `at`.
pub fn sleep_until(at: Instant) {
    while let Some(remaining) = at
        .checked_duration_since(Instant::now())
        .filter(|remaining| !remaining.is_zero())
    {
        sleep(remaining);
    }
}

fn timespec(time: Duration) -> Timespec {
    Timespec {
        tv_sec: time.as_secs().try_into().unwrap_or(i64::MAX),
        tv_nsec: time.subsec_nanos().into(),
    }
}

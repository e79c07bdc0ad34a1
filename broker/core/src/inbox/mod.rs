//! The queue between workers: lock-free, with a byte count and a single waker. Any thread sends, and one worker receives.

#[cfg(test)]
mod model;
mod protocol;
#[cfg(test)]
mod tests;

use std::sync::atomic::{AtomicUsize, Ordering};

use atomic_waker::AtomicWaker;
use crossbeam::queue::SegQueue as Queue;
pub use protocol::Inbox;

//! Consumer instances: group members that live on the group coordinator.
//!
//! An instance's definition, subscription and seeks are stored. After a restart or a change of coordinator, its next request
//! resumes it from the last commit or seek.

mod assignor;
mod directory;
mod instance;
mod membership;
mod poll;
mod positions;
mod render;
mod stored;

pub(crate) use self::assignor::decode_assignment;
pub(crate) use self::directory::{Directory, create, find};
pub(crate) use self::positions::{Commit, SeekTarget, partition_error};
pub(crate) use self::stored::{Definition, Partition, Protocol, Reset, Source, compile_topic_pattern};

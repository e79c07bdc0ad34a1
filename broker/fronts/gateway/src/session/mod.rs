//! State that outlives a request. It stays on the node that created it, and other nodes forward requests there.

pub(crate) mod registry;
pub(crate) mod remote;
pub(crate) mod token;
pub(crate) mod transaction;

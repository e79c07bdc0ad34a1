//! A client's end of the pipe to a frontend.

use std::future::poll_fn;
use std::sync::Arc;

use bytes::BytesMut;
use front_common::embedded::Embedded;
use mainstem_net::Pipe;

use crate::{Connector, Kind, Result, TIMEOUT};

/// Maximum unconfirmed publishes per client.
pub(crate) const MAX_UNCONFIRMED: u64 = 1024;

pub(crate) struct Link {
    pub(crate) pipe: Pipe,
    pub(crate) embedded: Arc<Embedded>,
    pub(crate) input: BytesMut,
}

impl Link {
    pub(crate) fn open(connect: &Connector, embedded: Embedded) -> Self {
        let embedded = Arc::new(embedded);
        Self {
            pipe: connect(Arc::clone(&embedded)),
            embedded,
            input: BytesMut::new(),
        }
    }

    /// Reads more bytes from the pipe into `input`. Cancel safe.
    pub(crate) async fn fill(&mut self) -> Result<()> {
        if self.input.is_empty() {
            self.input = BytesMut::new();
        }
        let read = poll_fn(|cx| self.pipe.poll_read(cx, usize::MAX)).await;
        if read.is_empty() {
            return Err(Kind::Unavailable.with_message("the broker closed the connection"));
        }
        self.input.unsplit(read);
        Ok(())
    }

    pub(crate) async fn writable(&self) -> Result<()> {
        Ok(tokio::time::timeout(TIMEOUT, poll_fn(|cx| self.pipe.poll_writable(cx))).await?)
    }
}

//! A client's socket: reads complete request frames, and writes responses with vectored I/O.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use front_common::responses::WritePace;
use mainstem_core::Node;
use mainstem_core::budget::Charge;
use mainstem_net::{Accepted, Decoded, SocketPermit, Transport};
use tokio::net::TcpStream;
use tokio::time::timeout;
use wire_kafka::{Api, FRAME_LENGTH_BYTES, frame_bytes};

use crate::error::CloseReason;

/// Minimum and maximum buffer space reserved for one read. The buffer for a large frame grows only as its bytes arrive.
const READ_BYTES: usize = 16 << 10;
const MAX_RESERVE_BYTES: usize = 1 << 20;
/// Maximum size of a request other than Produce.
const MAX_NON_PRODUCE_BYTES: usize = 8 << 20;
/// Buffer size retained by an idle connection, and by a connection with Produce requests in flight.
const RETAINED_IDLE_BYTES: usize = 64 << 10;
const RETAINED_BUSY_BYTES: usize = 2 << 20;
/// Maximum number of slices in one vectored write.
const MAX_SLICES: usize = 64;

/// What the first bytes of a request frame tell.
#[derive(Clone, Copy)]
pub(super) struct FrameStart {
    /// The length without its prefix.
    pub(super) length: usize,
    pub(super) key: i16,
}

pub(crate) struct Socket {
    transport: Transport,
    input: BytesMut,
    /// The leading parts of a large frame, which continues in `input`. Doubling a single buffer would use several times the
    /// memory that is charged.
    parts: Vec<BytesMut>,
    /// The longest frame that `input` has held.
    peak_bytes: usize,
    charge: Charge,
    pace: WritePace,
    /// Buffers for TLS decryption; empty on a plaintext connection.
    scratch: Vec<u8>,
    plain: Vec<u8>,
}

impl Socket {
    /// Wraps an accepted connection.
    ///
    /// # Errors
    ///
    /// The socket cannot be registered with the runtime.
    pub(crate) fn new(accepted: Accepted<()>, node: &Node) -> io::Result<Self> {
        let transport = Transport::new(accepted.stream, accepted.layers, accepted.permit)?;
        Ok(Self {
            scratch: if transport.is_layered() {
                vec![0; READ_BYTES]
            } else {
                Vec::new()
            },
            transport,
            input: BytesMut::from(&accepted.early_data[..]),
            plain: Vec::new(),
            parts: Vec::new(),
            peak_bytes: 0,
            charge: node.budget.charge(),
            pace: WritePace::new(node.output_budget()),
        })
    }

    /// Returns the next frame without its length prefix. The frame stays charged until the next call. `held` is the memory of
    /// earlier requests. Cancel safe.
    ///
    /// # Errors
    /// The client disconnected, or the frame exceeds `max_bytes`.
    pub(crate) async fn read_frame(&mut self, max_bytes: usize, held: usize) -> Result<Bytes, CloseReason> {
        self.shrink_input(held);
        loop {
            self.charge(held);
            if let Some(length) = frame_bytes(self.start())? {
                let max_bytes = match self.next_key() {
                    Some(key) if key != Api::PRODUCE.key => max_bytes.min(MAX_NON_PRODUCE_BYTES),
                    _ => max_bytes,
                };
                if length > max_bytes {
                    return Err(CloseReason::TooLong { length, max_bytes });
                }
                let frame_len = FRAME_LENGTH_BYTES + length;
                match frame_len.saturating_sub(self.buffered()) {
                    0 => return Ok(self.take_frame(frame_len)),
                    missing => self.reserve_input(frame_len, missing),
                }
            } else {
                self.input.reserve(READ_BYTES);
            }
            self.read(held > 0).await?;
        }
    }

    /// Waits for the start of the next frame, and leaves it buffered. `held` is the memory of earlier requests. Cancel safe.
    ///
    /// # Errors
    /// The client disconnected, or the length is negative.
    pub(super) async fn peek_frame(&mut self, held: usize) -> Result<FrameStart, CloseReason> {
        self.shrink_input(held);
        loop {
            if let (Some(length), Some(key)) = (frame_bytes(self.start())?, self.next_key()) {
                return Ok(FrameStart { length, key });
            }
            self.input.reserve(READ_BYTES);
            self.read(held > 0).await?;
        }
    }

    /// As [`Transport::register`].
    pub(super) fn register(&mut self) -> io::Result<()> {
        self.transport.register()
    }

    /// Frees the buffer of an earlier large frame.
    fn shrink_input(&mut self, held: usize) {
        let kept = if held > 0 {
            RETAINED_BUSY_BYTES
        } else {
            RETAINED_IDLE_BYTES
        };
        if self.peak_bytes > kept {
            (self.input, self.peak_bytes) = (BytesMut::from(&self.input[..]), 0);
        }
    }

    /// The buffer in which the next frame starts.
    fn start(&self) -> &[u8] {
        self.parts.first().unwrap_or(&self.input)
    }

    /// The API key of the next frame, if it has arrived.
    fn next_key(&self) -> Option<i16> {
        let key = self.start().get(FRAME_LENGTH_BYTES..)?.first_chunk()?;
        Some(i16::from_be_bytes(*key))
    }

    fn buffered(&self) -> usize {
        self.input.len() + self.parts.iter().map(BytesMut::len).sum::<usize>()
    }

    fn reserve_input(&mut self, frame_len: usize, missing: usize) {
        if frame_len > RETAINED_BUSY_BYTES && self.input.len() + RETAINED_IDLE_BYTES >= MAX_RESERVE_BYTES {
            self.parts.push(std::mem::replace(
                &mut self.input,
                BytesMut::with_capacity(MAX_RESERVE_BYTES),
            ));
        } else {
            // Grow in proportion to the bytes received, so that a length prefix alone cannot cause a large allocation.
            let ahead = if self.parts.is_empty() {
                64 * self.input.len()
            } else {
                0
            };
            self.input
                .reserve(missing.min(ahead.clamp(READ_BYTES, MAX_RESERVE_BYTES)));
        }
    }

    /// Removes a complete frame of `frame_len` bytes from the buffer, and returns it without its length prefix.
    fn take_frame(&mut self, frame_len: usize) -> Bytes {
        self.peak_bytes = self.peak_bytes.max(frame_len);
        let end = self
            .input
            .split_to(frame_len + self.input.len() - self.buffered());
        let mut frame = if self.parts.is_empty() {
            end.freeze()
        } else {
            self.parts.push(end);
            Bytes::from(std::mem::take(&mut self.parts).concat())
        };
        frame.advance(FRAME_LENGTH_BYTES);
        frame
    }

    /// Charges the buffered input, and `held` bytes of earlier requests.
    pub(crate) fn charge(&mut self, held: usize) {
        self.charge.set(self.buffered() + held);
    }

    pub(crate) async fn expired(&mut self) -> CloseReason {
        poll_fn(|cx| self.charge.poll_expired(cx)).await.into()
    }

    pub(crate) fn is_overdrawn(&self) -> bool {
        self.charge.is_overdrawn()
    }

    /// A client that `awaits_responses` may be silent for any time.
    async fn read(&mut self, awaits_responses: bool) -> Result<(), CloseReason> {
        let poll_budget = |charge: &mut Charge, cx: &mut Context<'_>| {
            if awaits_responses {
                charge.excuse_silence();
            }
            charge.poll_ready(cx)
        };
        let closed = if self.transport.is_layered() {
            let read = poll_fn(|cx| {
                ready!(poll_budget(&mut self.charge, cx))?;
                self.transport
                    .poll_read_layered(cx, &mut self.scratch, &mut self.plain)
                    .map_err(CloseReason::from)
            });
            let decoded = read.await?;
            self.input.extend_from_slice(&self.plain);
            self.plain.clear();
            // Flush TLS protocol messages now, instead of with the next response.
            match self.transport.flush_wire() {
                Err(error) if error.kind() != io::ErrorKind::WouldBlock => return Err(error.into()),
                _ => matches!(decoded, Decoded::Closed),
            }
        } else {
            let read = poll_fn(|cx| {
                ready!(poll_budget(&mut self.charge, cx))?;
                self.transport
                    .poll_read_buf(cx, &mut self.input, self.charge.max_read_bytes())
                    .map_err(CloseReason::from)
            });
            read.await? == 0
        };
        if closed { Err(CloseReason::Closed) } else { Ok(()) }
    }

    /// Writes all of `pieces`. `write_timeout` limits how long the socket may stay unwritable.
    ///
    /// # Errors
    /// The client disconnected or is not reading.
    pub(crate) async fn write(
        &mut self,
        pieces: Vec<Bytes>,
        write_timeout: Duration,
    ) -> Result<(), CloseReason> {
        let mut pieces = VecDeque::from(pieces);
        loop {
            while pieces.front().is_some_and(Bytes::is_empty) {
                pieces.pop_front();
            }
            if pieces.is_empty() && !self.transport.has_wire_bytes() {
                self.pace.reset();
                return Ok(());
            }
            let slices: Vec<IoSlice<'_>> = pieces
                .iter()
                .take(MAX_SLICES)
                .map(|piece| IoSlice::new(piece))
                .collect();
            let written = if slices.is_empty() {
                self.transport.flush_wire().map(|()| 0)
            } else {
                self.transport.try_write(&slices)
            };
            match written {
                Ok(count) => {
                    self.pace.count_written(count);
                    advance(&mut pieces, count);
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    let writable = poll_fn(|cx| self.poll_writable(cx));
                    timeout(write_timeout, writable)
                        .await
                        .map_err(|_| CloseReason::WriteTimeout)??;
                }
                Err(error) => return Err(error.into()),
            }
        }
    }

    fn poll_writable(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), CloseReason>> {
        if self.transport.poll_writable(cx)?.is_ready() {
            return Poll::Ready(Ok(()));
        }
        if self.pace.poll_must_close(cx).is_ready() {
            return Poll::Ready(Err(CloseReason::SlowReader));
        }
        self.charge.poll_expired(cx).map(|error| Err(error.into()))
    }

    /// Closes the transport. Pass the returned socket to [`linger`](mainstem_net::linger) if the client may still be sending.
    pub(crate) fn close(mut self) -> Option<(TcpStream, Option<SocketPermit>)> {
        self.transport.close(0, "")
    }
}

/// Drops the first `count` bytes.
fn advance(pieces: &mut VecDeque<Bytes>, mut count: usize) {
    while let Some(first) = pieces.front_mut().filter(|_| count > 0) {
        let taken = count.min(first.len());
        first.advance(taken);
        count -= taken;
        if first.is_empty() {
            pieces.pop_front();
        }
    }
}

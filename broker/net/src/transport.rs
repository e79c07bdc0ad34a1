//! A connection's socket and its TLS and WebSocket layers, with nonblocking reads and writes for a worker.

use std::io::{self, IoSlice, Read as _};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use socket2::SockRef;
use tokio::io::{AsyncRead, Interest, ReadBuf};
use tokio::net::TcpStream;

use crate::accept::SocketPermit;
use crate::layers::{Decoded, LayerError, Layers};
use crate::pipe::Pipe;

/// Maximum plaintext passed to the layers in one call.
const ENCODE_STEP_BYTES: usize = 16 << 10;
/// Encoding pauses while this many encoded bytes wait for the socket.
const MAX_WIRE_BYTES: usize = 64 << 10;

/// A socket registered with this thread's runtime.
pub struct Transport {
    /// `None` once closed.
    stream: Option<TcpStream>,
    /// Replaces the socket for a client in this process.
    pipe: Option<Pipe>,
    layered: Option<Box<Layered>>,
    /// Declared after the socket, so that it is released only once the socket is closed.
    permit: Option<SocketPermit>,
    bypasses_readiness: bool,
}

/// TLS and WebSocket layers, with their encoded output that is not yet written.
struct Layered {
    layers: Box<Layers>,
    wire: Vec<u8>,
    written: usize,
    /// The layers hold undecoded input, which must be drained before the next socket read.
    has_backlog: bool,
}

impl Transport {
    /// Registers a nonblocking socket with this thread's runtime.
    ///
    /// # Errors
    /// Registration fails.
    pub fn new(
        stream: std::net::TcpStream,
        layers: Option<Box<Layers>>,
        permit: Option<SocketPermit>,
    ) -> io::Result<Self> {
        let layered = layers.map(|layers| {
            Box::new(Layered {
                layers,
                wire: Vec::new(),
                written: 0,
                has_backlog: false,
            })
        });
        Ok(Self {
            stream: Some(TcpStream::from_std(stream)?),
            pipe: None,
            layered,
            permit,
            bypasses_readiness: false,
        })
    }

    pub fn from_pipe(pipe: Pipe) -> Self {
        Self {
            stream: None,
            pipe: Some(pipe),
            layered: None,
            permit: None,
            bypasses_readiness: false,
        }
    }

    /// Moves the connection to a new transport, and leaves this one closed.
    #[must_use]
    pub fn take(&mut self) -> Self {
        Self {
            stream: self.stream.take(),
            pipe: self.pipe.take(),
            layered: self.layered.take(),
            permit: self.permit.take(),
            bypasses_readiness: self.bypasses_readiness,
        }
    }

    /// Moves the socket's registration to this thread's runtime.
    ///
    /// # Errors
    /// Registration fails, which closes the socket.
    pub fn register(&mut self) -> io::Result<()> {
        if let Some(stream) = self.stream.take() {
            self.stream = Some(TcpStream::from_std(stream.into_std()?)?);
        }
        Ok(())
    }

    /// Whether TLS or WebSocket is in use. If so, read with [`Transport::poll_read_layered`].
    pub fn is_layered(&self) -> bool {
        self.layered.is_some()
    }

    /// Makes reads go straight to the socket, for the final drain. They see data whose readiness the runtime has not reported
    /// yet, and register no waker.
    pub fn bypass_readiness(&mut self) {
        self.bypasses_readiness = true;
    }

    /// Reads into `buffer`. Returns 0 at end of input.
    ///
    /// # Errors
    /// Socket errors.
    pub fn poll_read(&mut self, cx: &mut Context<'_>, buffer: &mut [u8]) -> Poll<io::Result<usize>> {
        if let Some(pipe) = &self.pipe {
            let read = ready!(pipe.poll_read(cx, buffer.len()));
            buffer[..read.len()].copy_from_slice(&read);
            return Poll::Ready(Ok(read.len()));
        }
        if self.bypasses_readiness {
            return match (&*SockRef::from(&*open_stream(&mut self.stream)?)).read(buffer) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => Poll::Pending,
                read => Poll::Ready(read),
            };
        }
        let mut buffer = ReadBuf::new(buffer);
        ready!(Pin::new(open_stream(&mut self.stream)?).poll_read(cx, &mut buffer))?;
        Poll::Ready(Ok(buffer.filled().len()))
    }

    /// Reads into `buffer` without initializing it, so that the pages of an idle connection's buffer stay untouched.
    ///
    /// # Errors
    /// Socket errors.
    pub fn poll_read_uninit(
        &mut self,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(open_stream(&mut self.stream)?).poll_read(cx, buffer)
    }

    /// Reads up to `max_bytes` into the spare capacity of `buffer`, which must not be zero. Returns 0 at end of input.
    ///
    /// # Errors
    /// Socket errors.
    pub fn poll_read_buf(
        &mut self,
        cx: &mut Context<'_>,
        buffer: &mut bytes::BytesMut,
        max_bytes: usize,
    ) -> Poll<io::Result<usize>> {
        if let Some(pipe) = &self.pipe {
            let read = ready!(pipe.poll_read(cx, max_bytes.min(buffer.capacity() - buffer.len())));
            buffer.extend_from_slice(&read);
            return Poll::Ready(Ok(read.len()));
        }
        let mut buffer = bytes::BufMut::limit(buffer, max_bytes);
        tokio_util::io::poll_read_buf(Pin::new(open_stream(&mut self.stream)?), cx, &mut buffer)
    }

    /// Reads through the layers and appends protocol bytes to `plain`. A successful read may append nothing. `scratch` is the
    /// buffer for raw socket bytes.
    ///
    /// # Errors
    /// Socket errors, or invalid TLS or WebSocket input.
    pub fn poll_read_layered(
        &mut self,
        cx: &mut Context<'_>,
        scratch: &mut [u8],
        plain: &mut Vec<u8>,
    ) -> Poll<io::Result<Decoded>> {
        let more = self.layered.as_ref().is_some_and(|layered| layered.has_backlog);
        let count = if more {
            0
        } else {
            ready!(self.poll_read(cx, scratch))?
        };
        let Some(layered) = &mut self.layered else {
            plain.extend_from_slice(&scratch[..count]);
            return Poll::Ready(Ok(if count == 0 {
                Decoded::Closed
            } else {
                Decoded::Open
            }));
        };
        if count == 0 && !more {
            return Poll::Ready(Ok(Decoded::Closed));
        }
        let decoded = layered.layers.decode(&scratch[..count], plain, &mut layered.wire);
        layered.has_backlog = matches!(decoded, Ok(Decoded::More));
        Poll::Ready(decoded.map_err(invalid_data_error))
    }

    /// A future that completes when the peer resets the connection, which reads no longer report once they have reached the
    /// end of the input. It holds a duplicate of the socket.
    ///
    /// # Errors
    /// The socket is closed, or the process is out of file descriptors.
    pub fn watch_reset(&mut self) -> io::Result<impl Future<Output = ()> + use<>> {
        let duplicate = SockRef::from(&*open_stream(&mut self.stream)?).try_clone()?;
        let stream = TcpStream::from_std(duplicate.into())?;
        Ok(async move { drop(stream.ready(Interest::ERROR).await) })
    }

    /// Polls for write readiness.
    ///
    /// # Errors
    /// Socket errors.
    pub fn poll_writable(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &self.pipe {
            Some(pipe) => pipe.poll_writable(cx).map(Ok),
            None => self
                .stream
                .as_ref()
                .ok_or_else(closed_error)?
                .poll_write_ready(cx),
        }
    }

    /// Writes a prefix of `slices`, and returns the number of bytes written or buffered.
    ///
    /// # Errors
    /// `WouldBlock` if nothing can be written now, or another socket error.
    pub fn try_write(&mut self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        let Some(layered) = &mut self.layered else {
            return match &self.pipe {
                Some(pipe) => pipe.try_write(slices),
                None => open_stream(&mut self.stream)?.try_write_vectored(slices),
            };
        };
        let mut taken = 0;
        for slice in slices {
            for part in slice.chunks(ENCODE_STEP_BYTES) {
                if layered.wire.len() - layered.written >= MAX_WIRE_BYTES {
                    break;
                }
                layered
                    .layers
                    .encode(part, &mut layered.wire)
                    .map_err(invalid_data_error)?;
                taken += part.len();
            }
        }
        match self.flush_wire() {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock && taken > 0 => Ok(taken),
            Err(error) => Err(error),
            Ok(()) => Ok(taken),
        }
    }

    /// Whether encoded bytes are waiting for the socket.
    pub fn has_wire_bytes(&self) -> bool {
        self.layered
            .as_ref()
            .is_some_and(|layered| layered.written < layered.wire.len())
    }

    /// Whether the encoded bytes waiting for the socket exceed the limit.
    pub fn is_wire_buffer_full(&self) -> bool {
        self.wire_bytes() > MAX_WIRE_BYTES
    }

    /// Whether the layers' own responses, such as pongs, have piled up beyond what encoding adds to a full buffer.
    pub fn is_wire_buffer_overrun(&self) -> bool {
        self.wire_bytes() > 4 * MAX_WIRE_BYTES
    }

    fn wire_bytes(&self) -> usize {
        let layered = self.layered.as_ref();
        layered.map_or(0, |layered| layered.wire.len() - layered.written)
    }

    /// Writes the encoded bytes to the socket.
    ///
    /// # Errors
    /// `WouldBlock` if some remain, or another socket error.
    pub fn flush_wire(&mut self) -> io::Result<()> {
        let Some(layered) = &mut self.layered else {
            return Ok(());
        };
        while layered.written < layered.wire.len() {
            layered.written += open_stream(&mut self.stream)?.try_write(&layered.wire[layered.written..])?;
        }
        layered.written = 0;
        if layered.wire.capacity() > 2 * ENCODE_STEP_BYTES {
            layered.wire = Vec::new();
        } else {
            layered.wire.clear();
        }
        Ok(())
    }

    /// Sends the WebSocket close frame (with `code` and `reason`) and TLS `close_notify` without blocking. Returns the socket
    /// and its permit, so that the caller can [`linger`](crate::linger) if the peer may still be sending. Dropping the socket
    /// closes it.
    pub fn close(&mut self, code: u16, reason: &str) -> Option<(TcpStream, Option<SocketPermit>)> {
        if let Some(layered) = &mut self.layered {
            layered.layers.close(code, reason, &mut layered.wire);
            // Best effort: the connection is closed either way.
            let _ = self.flush_wire();
        }
        self.layered = None;
        self.pipe = None;
        Some((self.stream.take()?, self.permit.take()))
    }
}

fn open_stream(stream: &mut Option<TcpStream>) -> io::Result<&mut TcpStream> {
    stream.as_mut().ok_or_else(closed_error)
}

fn closed_error() -> io::Error {
    io::ErrorKind::NotConnected.into()
}

fn invalid_data_error(error: LayerError) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error)
}

//! An S3 server that keeps its objects in memory, and fails on request.

use std::io::{BufReader, Write as _};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result};
use parking_lot::{Condvar, Mutex};
use serde_json::Value;

use super::s3::{self, Object, Objects, Request, Response};
use crate::protocols::pause;

/// The time between the failure of a late PUT and the appearance of its object.
const LATE_PUT_DELAY: Duration = Duration::from_millis(100);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// Closes connections without a response.
    Down,
    /// Answers 403 to the requests with this access key ID.
    Deny(&'static str),
    /// Answers 503.
    SlowDown,
    /// Holds requests until the fault ends.
    Hang,
    /// Fails a PUT with a status that clients do not retry, and stores its object afterwards. The broker's probes and marker are exempt.
    LatePut,
    /// Accepts a PUT, but stores its object with the last bit flipped. The broker's probes and marker are exempt.
    CorruptPut,
    /// Closes the connection in the middle of the response to a GET.
    TruncatedBody,
}

#[derive(Default)]
struct State {
    objects: Objects,
    fault: Option<Fault>,
    latency: Duration,
    faulted_requests: u64,
    late_keys: Vec<String>,
    is_stopped: bool,
}

#[derive(Default)]
struct Shared {
    state: Mutex<State>,
    fault_changed: Condvar,
}

/// A bucket on a free loopback port, with a thread for each connection.
pub struct MemoryBucket {
    address: SocketAddr,
    shared: Arc<Shared>,
}

impl MemoryBucket {
    /// # Errors
    /// No port is free.
    pub fn start() -> Result<Self> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
        let bucket = Self {
            address: listener.local_addr()?,
            shared: Arc::default(),
        };
        let shared = Arc::clone(&bucket.shared);
        thread::spawn(move || {
            while let Ok((stream, _)) = listener.accept() {
                if shared.state.lock().is_stopped {
                    break;
                }
                let shared = Arc::clone(&shared);
                thread::spawn(move || drop(serve(&shared, &stream)));
            }
        });
        Ok(bucket)
    }

    /// Returns the section `tiered_storage` of a broker that uses this bucket.
    #[must_use]
    pub fn settings(&self) -> Value {
        super::settings(self.address)
    }

    /// Applies `fault` to all requests from now on.
    pub fn inject(&self, fault: Fault) {
        self.shared.state.lock().fault = Some(fault);
        self.shared.fault_changed.notify_all();
    }

    /// Ends the fault.
    pub fn heal(&self) {
        self.shared.state.lock().fault = None;
        self.shared.fault_changed.notify_all();
    }

    /// Delays each response.
    pub fn set_latency(&self, latency: Duration) {
        self.shared.state.lock().latency = latency;
    }

    /// Returns the number of requests that a fault has affected.
    #[must_use]
    pub fn faulted_requests(&self) -> u64 {
        self.shared.state.lock().faulted_requests
    }

    /// Returns the keys that [`Fault::LatePut`] has stored, including those that were deleted since.
    #[must_use]
    pub fn late_keys(&self) -> Vec<String> {
        self.shared.state.lock().late_keys.clone()
    }

    /// Returns the keys in order, without those of the broker's probes and marker.
    #[must_use]
    pub fn keys(&self) -> Vec<String> {
        let state = self.shared.state.lock();
        state
            .objects
            .keys()
            .filter(|key| !is_probe_or_marker(key))
            .cloned()
            .collect()
    }

    pub fn insert(&self, key: &str, bytes: &[u8]) {
        let object = Object::new(bytes.to_vec());
        self.shared.state.lock().objects.insert(key.to_owned(), object);
    }

    /// # Errors
    /// There is no such object.
    pub fn remove(&self, key: &str) -> Result<()> {
        let removed = self.shared.state.lock().objects.remove(key);
        removed.map(drop).context("no such object")
    }

    /// Flips a bit in the middle of an object. Its size and ETag stay the same.
    ///
    /// # Errors
    /// There is no such object.
    pub fn corrupt(&self, key: &str) -> Result<()> {
        let mut state = self.shared.state.lock();
        let object = state.objects.get_mut(key).context("no such object")?;
        let middle = object.bytes.len() / 2;
        object.bytes[middle] ^= 1;
        Ok(())
    }
}

impl Drop for MemoryBucket {
    fn drop(&mut self) {
        self.shared.state.lock().is_stopped = true;
        self.inject(Fault::Down);
        // A connection wakes the thread that accepts.
        drop(TcpStream::connect(self.address));
    }
}

fn is_probe_or_marker(key: &str) -> bool {
    key.contains("/probe/") || key.contains("/marker/")
}

impl Shared {
    /// Applies the latency and [`Fault::Hang`] to a request, and returns any other fault that affects it.
    fn admit(&self, request: &Request) -> Option<Fault> {
        let latency = self.state.lock().latency;
        pause(latency);
        let mut state = self.state.lock();
        if state.fault == Some(Fault::Hang) {
            state.faulted_requests += 1;
        }
        while state.fault == Some(Fault::Hang) {
            self.fault_changed.wait(&mut state);
        }
        let fault = state.fault.filter(|fault| match fault {
            Fault::LatePut | Fault::CorruptPut => {
                request.method == "PUT" && !is_probe_or_marker(&request.key)
            }
            Fault::Deny(key_id) => request.authorization.contains(&format!("Credential={key_id}/")),
            Fault::TruncatedBody => request.method == "GET",
            Fault::Down | Fault::SlowDown | Fault::Hang => true,
        });
        state.faulted_requests += u64::from(fault.is_some());
        fault
    }
}

/// Answers requests until the connection closes.
fn serve(shared: &Shared, stream: &TcpStream) -> Result<()> {
    stream.set_nodelay(true)?;
    let mut input = BufReader::new(stream);
    loop {
        let mut request = Request::read(&mut input)?;
        let fault = shared.admit(&request);
        if let (Some(Fault::CorruptPut), Some(last)) = (fault, request.body.last_mut()) {
            *last ^= 1;
        }
        match fault {
            Some(Fault::Down) => return Ok(()),
            Some(Fault::Deny(_)) => send(stream, &Response::error(403, "AccessDenied"), usize::MAX)?,
            Some(Fault::SlowDown) => send(stream, &Response::error(503, "SlowDown"), usize::MAX)?,
            Some(Fault::LatePut) => {
                send(stream, &Response::error(400, "RequestTimeout"), usize::MAX)?;
                pause(LATE_PUT_DELAY);
                let mut state = shared.state.lock();
                state.late_keys.push(request.key.clone());
                state.objects.insert(request.key, Object::new(request.body));
            }
            Some(Fault::TruncatedBody) => {
                let response = s3::respond(&mut shared.state.lock().objects, request)?;
                return send(stream, &response, response.body.len() / 2);
            }
            Some(Fault::Hang | Fault::CorruptPut) | None => {
                let response = s3::respond(&mut shared.state.lock().objects, request)?;
                send(stream, &response, usize::MAX)?;
            }
        }
    }
}

fn send(mut stream: &TcpStream, response: &Response, max_body_bytes: usize) -> Result<()> {
    stream.write_all(response.head().as_bytes())?;
    Ok(stream.write_all(&response.body[..response.body.len().min(max_body_bytes)])?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::http::Client;

    #[test]
    fn serves_ranges_pages_and_deletions() -> Result<()> {
        let bucket = MemoryBucket::start()?;
        let client = Client::new(bucket.address);
        for key in ["a/1", "a/2", "a/3", "b/1"] {
            client.send("PUT", &format!("/tier/{key}"), b"012345")?.ok()?;
        }
        let part = client.with_header("range", "bytes=4-9").get("/tier/a/1")?;
        assert_eq!(part.text(), "45");
        assert_eq!(part.header("content-range"), Some("bytes 4-5/6"));

        let list = "/tier?list-type=2&prefix=a%2F&start-after=a%2F1&max-keys=1";
        let page = client.get(list)?.text();
        assert!(
            page.contains("<Key>a/2<") && page.contains("Token>a/2<"),
            "{page}"
        );
        let page = client.get(&format!("{list}&continuation-token=a%2F2"))?.text();
        assert!(page.contains("<Key>a/3<") && !page.contains("Token"), "{page}");

        client.send("DELETE", "/tier/a/1", b"")?;
        client.send(
            "POST",
            "/tier?delete",
            b"<Delete><Object><Key>a/2</Key></Object></Delete>",
        )?;
        assert_eq!(bucket.keys(), ["a/3", "b/1"]);
        assert_eq!(client.get("/tier/a/1")?.status, 404);
        Ok(())
    }
}

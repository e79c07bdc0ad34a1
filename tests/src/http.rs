//! A blocking HTTP/1.1 client that gives tests full control over the request bytes.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use crate::server::{Server, WAIT_TIMEOUT};

/// A server address and the headers to send with every request. Each request opens a new connection.
#[derive(Clone, Debug)]
pub struct Client {
    pub address: SocketAddr,
    headers: Vec<(String, String)>,
}

#[derive(Debug)]
pub struct Response {
    pub status: u16,
    pub headers: Vec<(String, String)>,
    pub body: Vec<u8>,
}

/// A connection whose response can be read incrementally.
#[derive(Debug)]
pub struct Connection<S = TcpStream>(pub BufReader<S>);

impl Client {
    pub fn new(address: SocketAddr) -> Self {
        Self {
            address,
            headers: vec![("host".into(), address.to_string())],
        }
    }

    /// Creates a client for one of the server's HTTP listeners: `api` is `http`, `rest`, `registry`, `console` or `management`.
    pub fn for_api(server: &Server, api: &str) -> Result<Self> {
        let label = match api {
            "http" | "rest" => api.to_uppercase(),
            _ => api[..1].to_uppercase() + &api[1..],
        };
        let address = server
            .address(api)
            .or_else(|_| server.logged_address(&format!("for {label} clients on ")))?;
        Ok(Self::new(([127, 0, 0, 1], address.port()).into()))
    }

    /// Sets or replaces a header.
    #[must_use]
    pub fn with_header(&self, name: &str, value: &str) -> Self {
        let mut client = self.clone();
        client
            .headers
            .retain(|(other, _)| !other.eq_ignore_ascii_case(name));
        client.headers.push((name.into(), value.into()));
        client
    }

    #[must_use]
    pub fn login(&self, user: &str, password: &str) -> Self {
        let pair = data_encoding::BASE64.encode(format!("{user}:{password}").as_bytes());
        self.with_header("authorization", &format!("Basic {pair}"))
    }

    pub fn get(&self, path: &str) -> Result<Response> {
        self.send("GET", path, b"")
    }

    /// Sends JSON, as `application/json` unless a content type is set.
    pub fn json(&self, method: &str, path: &str, body: &Value) -> Result<Response> {
        let kind = find_header(&self.headers, "content-type").unwrap_or("application/json");
        self.with_header("content-type", kind)
            .send(method, path, body.to_string().as_bytes())
    }

    pub fn send(&self, method: &str, path: &str, body: &[u8]) -> Result<Response> {
        self.open(method, path, body)?.read_response()
    }

    /// Sends a request without reading the response.
    pub fn open(&self, method: &str, path: &str, body: &[u8]) -> Result<Connection> {
        let mut connection = Connection(BufReader::new(self.connect()?));
        connection.write(&self.encode(method, path, body))?;
        Ok(connection)
    }

    pub fn connect(&self) -> Result<TcpStream> {
        let stream = TcpStream::connect(self.address)?;
        stream.set_read_timeout(Some(WAIT_TIMEOUT))?;
        stream.set_write_timeout(Some(WAIT_TIMEOUT))?;
        Ok(stream)
    }

    pub fn encode(&self, method: &str, path: &str, body: &[u8]) -> Vec<u8> {
        let mut head = format!("{method} {path} HTTP/1.1\r\n");
        head.extend(
            self.headers
                .iter()
                .map(|(name, value)| format!("{name}: {value}\r\n")),
        );
        if find_header(&self.headers, "content-length")
            .or(find_header(&self.headers, "transfer-encoding"))
            .is_none()
        {
            head += &format!("content-length: {}\r\n", body.len());
        }
        [head.as_bytes(), b"\r\n", body].concat()
    }
}

impl<S: Read + Write> Connection<S> {
    pub fn write(&mut self, bytes: &[u8]) -> Result<()> {
        self.0.get_mut().write_all(bytes)?;
        Ok(self.0.get_mut().flush()?)
    }

    /// Writes one chunk of a chunked body. An empty chunk ends the request.
    pub fn write_chunk(&mut self, text: &str) -> Result<()> {
        self.write(format!("{:x}\r\n{text}\r\n", text.len()).as_bytes())
    }

    /// Reads the status line and headers, leaving the body unread.
    pub fn read_head(&mut self) -> Result<Response> {
        let status = self
            .read_line()?
            .split(' ')
            .nth(1)
            .context("no status")?
            .parse()?;
        let mut headers = Vec::new();
        while let Some((name, value)) = self.read_line()?.split_once(':') {
            headers.push((name.to_owned(), value.trim().to_owned()));
        }
        Ok(Response {
            status,
            headers,
            body: Vec::new(),
        })
    }

    /// The next chunk of a chunked body; `None` at its end.
    pub fn read_chunk(&mut self) -> Result<Option<Vec<u8>>> {
        let mut chunk = vec![0; usize::from_str_radix(&self.read_line()?, 16)?];
        self.0.read_exact(&mut chunk)?;
        self.read_line()?;
        Ok((!chunk.is_empty()).then_some(chunk))
    }

    pub fn read_response(&mut self) -> Result<Response> {
        let mut response = self.read_head()?;
        if let Some(length) = response.header("content-length") {
            response.body = vec![0; length.parse()?];
            self.0.read_exact(&mut response.body)?;
        } else if response.header("transfer-encoding").is_some() {
            while let Some(chunk) = self.read_chunk()? {
                response.body.extend(chunk);
            }
        }
        Ok(response)
    }

    fn read_line(&mut self) -> Result<String> {
        let mut line = Vec::new();
        ensure!(
            self.0.read_until(b'\n', &mut line)? > 0,
            "the connection was closed"
        );
        Ok(String::from_utf8_lossy(&line).trim_end().to_owned())
    }
}

impl Response {
    pub fn header(&self, name: &str) -> Option<&str> {
        find_header(&self.headers, name)
    }

    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).into_owned()
    }

    /// The body as JSON; null if it is empty.
    pub fn json(&self) -> Result<Value> {
        if self.body.is_empty() {
            Ok(Value::Null)
        } else {
            serde_json::from_slice(&self.body).with_context(|| self.text())
        }
    }

    /// The JSON of a 2xx response.
    pub fn ok(&self) -> Result<Value> {
        ensure!(self.status / 100 == 2, "HTTP {}: {}", self.status, self.text());
        self.json()
    }
}

fn find_header<'a>(headers: &'a [(String, String)], name: &str) -> Option<&'a str> {
    let (_, value) = headers
        .iter()
        .find(|(other, _)| other.eq_ignore_ascii_case(name))?;
    Some(value)
}

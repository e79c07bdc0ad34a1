//! The part of S3's HTTP API that the broker uses, with path-style addresses. Signatures are not checked, and keys must not need
//! escaping in XML.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::io::BufRead;

use anyhow::{Context, Result, ensure};

use super::BUCKET;

const MAX_KEYS: usize = 1000;

pub(super) type Objects = BTreeMap<String, Object>;

pub(super) struct Object {
    pub(super) bytes: Vec<u8>,
    etag: String,
}

impl Object {
    pub(super) fn new(bytes: Vec<u8>) -> Self {
        Self {
            etag: format!("\"{:08x}\"", crc32c::crc32c(&bytes)),
            bytes,
        }
    }
}

pub(super) struct Request {
    pub(super) method: String,
    /// Empty in a request to the bucket itself.
    pub(super) key: String,
    query: BTreeMap<String, String>,
    range: Option<String>,
    pub(super) authorization: String,
    pub(super) body: Vec<u8>,
}

impl Request {
    pub(super) fn read(input: &mut impl BufRead) -> Result<Self> {
        let first_line = read_line(input)?;
        let mut words = first_line.split(' ');
        let method = words.next().context("no method")?;
        let target = words.next().context("no target")?;
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        let key = path
            .strip_prefix(&format!("/{BUCKET}"))
            .context("another bucket")?;

        let mut headers = BTreeMap::new();
        while let Some((name, value)) = read_line(input)?.split_once(':') {
            headers.insert(name.to_ascii_lowercase(), value.trim().to_owned());
        }
        // S3 also requires a length.
        ensure!(!headers.contains_key("transfer-encoding"), "a chunked body");
        let length: usize = headers
            .get("content-length")
            .map_or("0", String::as_str)
            .parse()?;
        let mut body = vec![0; length];
        input.read_exact(&mut body)?;

        let mut parameters = BTreeMap::new();
        for pair in query.split('&') {
            let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
            parameters.insert(name.to_owned(), percent_decode(value)?);
        }
        Ok(Self {
            method: method.to_owned(),
            key: percent_decode(key.trim_start_matches('/'))?,
            query: parameters,
            range: headers.remove("range"),
            authorization: headers.remove("authorization").unwrap_or_default(),
            body,
        })
    }
}

fn read_line(input: &mut impl BufRead) -> Result<String> {
    let mut line = String::new();
    ensure!(input.read_line(&mut line)? > 0, "the connection was closed");
    Ok(line.trim_end().to_owned())
}

fn percent_decode(text: &str) -> Result<String> {
    let mut parts = text.split('%');
    let mut bytes = parts.next().unwrap_or_default().as_bytes().to_vec();
    for part in parts {
        let (digits, rest) = part.split_at_checked(2).context("a short escape")?;
        bytes.push(u8::from_str_radix(digits, 16)?);
        bytes.extend_from_slice(rest.as_bytes());
    }
    Ok(String::from_utf8(bytes)?)
}

pub(super) struct Response {
    status: u16,
    /// Complete header lines.
    headers: String,
    pub(super) body: Vec<u8>,
}

impl Response {
    fn new(status: u16, body: impl Into<Vec<u8>>) -> Self {
        Self {
            status,
            headers: String::new(),
            body: body.into(),
        }
    }

    pub(super) fn error(status: u16, code: &str) -> Self {
        Self::new(status, format!("<Error><Code>{code}</Code></Error>"))
    }

    fn with_header(mut self, name: &str, value: &str) -> Self {
        self.headers.extend([name, ": ", value, "\r\n"]);
        self
    }

    pub(super) fn head(&self) -> String {
        let length = self.body.len();
        format!(
            "HTTP/1.1 {} S3\r\n{}Content-Length: {length}\r\n\r\n",
            self.status, self.headers
        )
    }
}

pub(super) fn respond(objects: &mut Objects, request: Request) -> Result<Response> {
    match request.method.as_str() {
        "PUT" => {
            let object = Object::new(request.body);
            let response = Response::new(200, "").with_header("ETag", &object.etag);
            objects.insert(request.key, object);
            Ok(response)
        }
        "GET" if request.key.is_empty() => list(objects, &request.query),
        "GET" => match objects.get(&request.key) {
            Some(object) => get(object, request.range.as_deref()),
            None => Ok(Response::error(404, "NoSuchKey")),
        },
        "DELETE" => {
            objects.remove(&request.key);
            Ok(Response::new(204, ""))
        }
        "POST" if request.query.contains_key("delete") => {
            let mut deleted = String::new();
            for element in std::str::from_utf8(&request.body)?.split("<Key>").skip(1) {
                let (key, _) = element.split_once("</Key>").context("an unclosed key")?;
                objects.remove(key);
                write!(deleted, "<Deleted><Key>{key}</Key></Deleted>")?;
            }
            Ok(Response::new(
                200,
                format!("<DeleteResult>{deleted}</DeleteResult>"),
            ))
        }
        _ => Ok(Response::error(405, "MethodNotAllowed")),
    }
}

fn get(object: &Object, range: Option<&str>) -> Result<Response> {
    let size = object.bytes.len();
    let response = match range {
        None => Response::new(200, object.bytes.as_slice()),
        Some(range) => {
            let bounds = range.trim_start_matches("bytes=");
            let (first, last) = bounds.split_once('-').context("no range")?;
            let first: usize = first.parse()?;
            if first >= size {
                return Ok(Response::error(416, "InvalidRange"));
            }
            let last = last.parse::<usize>().unwrap_or(usize::MAX).min(size - 1);
            Response::new(206, object.bytes.get(first..=last).context("a reversed range")?)
                .with_header("Content-Range", &format!("bytes {first}-{last}/{size}"))
        }
    };
    Ok(response
        .with_header("ETag", &object.etag)
        .with_header("Last-Modified", "Thu, 01 Jan 2026 00:00:00 GMT"))
}

/// Answers ListObjectsV2. The continuation token is the last key of the page.
fn list(objects: &Objects, query: &BTreeMap<String, String>) -> Result<Response> {
    let prefix = query.get("prefix").map_or("", String::as_str);
    let after = query.get("continuation-token").or(query.get("start-after"));
    let after = after.map_or("", String::as_str);
    let limit = match query.get("max-keys") {
        Some(limit) => limit.parse::<usize>()?.min(MAX_KEYS),
        None => MAX_KEYS,
    };
    let mut matching = objects
        .iter()
        .filter(|(key, _)| key.starts_with(prefix) && key.as_str() > after);
    let mut xml = String::new();
    let mut last_key = after;
    for (key, object) in matching.by_ref().take(limit) {
        write!(
            xml,
            "<Contents><Key>{key}</Key><Size>{}</Size><ETag>{}</ETag>\
             <LastModified>2026-01-01T00:00:00.000Z</LastModified></Contents>",
            object.bytes.len(),
            object.etag
        )?;
        last_key = key.as_str();
    }
    let is_truncated = matching.next().is_some();
    write!(xml, "<IsTruncated>{is_truncated}</IsTruncated>")?;
    if is_truncated {
        write!(xml, "<NextContinuationToken>{last_key}</NextContinuationToken>")?;
    }
    Ok(Response::new(
        200,
        format!("<ListBucketResult>{xml}</ListBucketResult>"),
    ))
}

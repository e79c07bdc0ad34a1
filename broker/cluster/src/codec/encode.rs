//! Encodes records into link messages.

use bytes::Bytes;
use mainstem_core::{PeerMessage, PeerOrigin, PeerRun, Run, Wanted};

use super::{ACCOUNT, FORWARD, NOBODY, RUN, URLS, VERSION, WANTED, WEBSOCKET_URLS, WHOLE, flag};

/// Collects the records of one message.
#[derive(Default)]
pub(crate) struct Encoder {
    bytes: Vec<u8>,
    /// The account set by the last `ACCOUNT` record.
    account: String,
}

impl Encoder {
    pub(crate) fn len(&self) -> usize {
        self.bytes.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.bytes.is_empty()
    }

    /// Returns the finished message and starts a new one.
    pub(crate) fn take(&mut self) -> Bytes {
        self.account.clear();
        Bytes::from(std::mem::take(&mut self.bytes))
    }

    pub(crate) fn message(&mut self, message: &PeerMessage<'_>) {
        match message {
            PeerMessage::Wanted(wanted) => self.wanted(wanted),
            PeerMessage::Run(run) => self.run(run),
            PeerMessage::Forward {
                channel,
                account,
                origin,
                run,
            } => {
                self.account(account);
                self.record(FORWARD);
                self.bytes.push(*channel);
                self.bytes.push(given(flag::ORIGIN, origin.is_some()));
                self.origin(*origin);
                self.messages(run);
            }
            PeerMessage::Nobody {
                origin,
                subject,
                reply,
            } => {
                self.record(NOBODY);
                self.origin(Some(*origin));
                self.string(subject);
                self.string(reply);
            }
        }
    }

    fn wanted(&mut self, wanted: &Wanted<'_>) {
        self.account(wanted.account);
        self.record(WANTED);
        self.bytes.push(given(flag::QUEUE, wanted.queue.is_some()));
        self.string(wanted.filter);
        self.optional(wanted.queue);
        self.number(u64::from(wanted.count));
    }

    /// Adds the sender's client URLs.
    pub(crate) fn urls(&mut self, urls: &[String]) {
        self.list(URLS, urls);
    }

    /// Adds the sender's WebSocket client URLs. Older peers do not support this record.
    pub(crate) fn websocket_urls(&mut self, urls: &[String]) {
        self.list(WEBSOCKET_URLS, urls);
    }

    fn list(&mut self, kind: u8, urls: &[String]) {
        self.record(kind);
        self.number(urls.len() as u64);
        urls.iter().for_each(|url| self.string(url.as_bytes()));
    }

    /// Marks the end of the sender's initial interest.
    pub(crate) fn whole(&mut self) {
        self.record(WHOLE);
    }

    fn run(&mut self, run: &PeerRun<'_>) {
        self.account(run.account);
        self.record(RUN);
        let flags = given(flag::QUEUE, run.queue.is_some())
            | given(flag::ORIGIN, run.origin.is_some())
            | given(flag::ROUTE, run.route.is_some())
            | given(flag::SOLE, run.sole)
            | given(flag::TAPPED, run.tapped);
        self.bytes.push(flags);
        self.optional(run.queue);
        self.origin(run.origin);
        self.optional(run.route);
        self.messages(&run.run);
    }

    fn messages(&mut self, run: &Run<'_>) {
        self.string(run.subject);
        self.number(run.entries.len() as u64);
        for entry in run.entries {
            self.string(run.reply(entry));
            self.number(u64::from(entry.header_len));
            self.string(run.body(entry));
        }
    }

    fn account(&mut self, account: &str) {
        if self.account != account {
            account.clone_into(&mut self.account);
            self.record(ACCOUNT);
            self.string(account.as_bytes());
        }
    }

    fn record(&mut self, kind: u8) {
        if self.bytes.is_empty() {
            self.bytes.push(VERSION);
        }
        self.bytes.push(kind);
    }

    fn origin(&mut self, origin: Option<PeerOrigin>) {
        if let Some(origin) = origin {
            self.number(u64::from(origin.worker));
            self.number(origin.conn);
        }
    }

    fn optional(&mut self, string: Option<&[u8]>) {
        if let Some(string) = string {
            self.string(string);
        }
    }

    fn string(&mut self, string: &[u8]) {
        self.number(string.len() as u64);
        self.bytes.extend_from_slice(string);
    }

    fn number(&mut self, number: u64) {
        put_number(&mut self.bytes, number);
    }
}

fn given(flag: u8, is_given: bool) -> u8 {
    if is_given { flag } else { 0 }
}

pub(super) fn put_number(bytes: &mut Vec<u8>, mut number: u64) {
    while number >= 0x80 {
        bytes.push(number as u8 | 0x80);
        number >>= 7;
    }
    bytes.push(number as u8);
}

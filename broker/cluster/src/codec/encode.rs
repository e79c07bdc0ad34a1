//! Encodes records into link messages.

use bytes::Bytes;
use mainstem_core::{PeerInterest, PeerMessage, PeerOrigin, PeerRun, Run};

use super::{
    ACCOUNT, FORWARD, INTEREST, INTEREST_COMPLETE, LEAF_URLS, NO_RESPONDERS, RUN, URLS, VERSION,
    WEBSOCKET_URLS, flag,
};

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
            PeerMessage::Interest(interest) => self.interest(interest),
            PeerMessage::Run(run) => self.run(run),
            PeerMessage::Forward {
                channel,
                account,
                origin,
                run,
            } => {
                self.switch_account(account);
                self.begin_record(FORWARD);
                self.bytes.push(*channel);
                self.bytes.push(flag_if(flag::ORIGIN, origin.is_some()));
                self.origin(*origin);
                self.messages(run);
            }
            PeerMessage::NoResponders {
                origin,
                subject,
                reply,
            } => {
                self.begin_record(NO_RESPONDERS);
                self.origin(Some(*origin));
                self.string(subject);
                self.string(reply);
            }
        }
    }

    fn interest(&mut self, interest: &PeerInterest<'_>) {
        self.switch_account(interest.account);
        self.begin_record(INTEREST);
        self.bytes.push(flag_if(flag::QUEUE, interest.queue.is_some()));
        self.string(interest.filter);
        self.optional_string(interest.queue);
        self.varint(u64::from(interest.count));
    }

    /// Adds the sender's client URLs.
    pub(crate) fn urls(&mut self, urls: &[String]) {
        self.url_list(URLS, urls);
    }

    /// Adds the sender's WebSocket client URLs.
    pub(crate) fn websocket_urls(&mut self, urls: &[String]) {
        self.url_list(WEBSOCKET_URLS, urls);
    }

    pub(crate) fn leaf_urls(&mut self, urls: &[String]) {
        self.url_list(LEAF_URLS, urls);
    }

    fn url_list(&mut self, kind: u8, urls: &[String]) {
        self.begin_record(kind);
        self.varint(urls.len() as u64);
        urls.iter().for_each(|url| self.string(url.as_bytes()));
    }

    /// Marks the end of the sender's initial interest.
    pub(crate) fn interest_complete(&mut self) {
        self.begin_record(INTEREST_COMPLETE);
    }

    fn run(&mut self, run: &PeerRun<'_>) {
        self.switch_account(run.account);
        self.begin_record(RUN);
        let flags = flag_if(flag::QUEUE, run.queue.is_some())
            | flag_if(flag::ORIGIN, run.origin.is_some())
            | flag_if(flag::ROUTE, run.route.is_some())
            | flag_if(flag::SOLE_RECIPIENT, run.sole)
            | flag_if(flag::TAPPED, run.tapped)
            | flag_if(flag::RETURNED, run.is_returned)
            | flag_if(flag::LAST_OFFER, run.is_last_offer)
            | flag_if(flag::DECLINED_PEERS, run.declined_peers != 0);
        self.bytes.push(flags);
        self.optional_string(run.queue);
        self.origin(run.origin);
        self.optional_string(run.route);
        if run.declined_peers != 0 {
            self.varint(run.declined_peers.into());
        }
        self.messages(&run.run);
    }

    fn messages(&mut self, run: &Run<'_>) {
        self.string(run.subject);
        self.varint(run.entries.len() as u64);
        for entry in run.entries {
            self.string(run.reply(entry));
            self.varint(u64::from(entry.header_len));
            self.string(run.body(entry));
        }
    }

    fn switch_account(&mut self, account: &str) {
        if self.account != account {
            account.clone_into(&mut self.account);
            self.begin_record(ACCOUNT);
            self.string(account.as_bytes());
        }
    }

    fn begin_record(&mut self, kind: u8) {
        if self.bytes.is_empty() {
            self.bytes.push(VERSION);
        }
        self.bytes.push(kind);
    }

    fn origin(&mut self, origin: Option<PeerOrigin>) {
        if let Some(origin) = origin {
            self.varint(u64::from(origin.worker));
            self.varint(origin.conn);
        }
    }

    fn optional_string(&mut self, string: Option<&[u8]>) {
        if let Some(string) = string {
            self.string(string);
        }
    }

    fn string(&mut self, string: &[u8]) {
        self.varint(string.len() as u64);
        self.bytes.extend_from_slice(string);
    }

    fn varint(&mut self, number: u64) {
        put_varint(&mut self.bytes, number);
    }
}

fn flag_if(flag: u8, is_set: bool) -> u8 {
    if is_set { flag } else { 0 }
}

pub(super) fn put_varint(bytes: &mut Vec<u8>, mut number: u64) {
    while number >= 0x80 {
        bytes.push(number as u8 | 0x80);
        number >>= 7;
    }
    bytes.push(number as u8);
}

//! Encodes live messages as PUBLISH packets.

use std::cell::RefCell;

use mainstem_core::telemetry::without_added;
use mainstem_core::{Encoder, Entry, Run, Span};
use mainstem_message::mqtt;
use mainstem_mqtt_store::message::set_topic;
use mainstem_mqtt_store::subscription::Options;
use wire_mqtt::{Property, QoS, Version, encode};

use crate::session::client::{Alias, Aliases};

/// The encoder for one protocol version. The field also gives each static a distinct address.
pub(crate) struct PublishEncoder(Version);

pub(crate) static V3: PublishEncoder = PublishEncoder(Version::V3_1_1);
pub(crate) static V5: PublishEncoder = PublishEncoder(Version::V5);

pub(crate) fn for_version(version: Version) -> &'static PublishEncoder {
    match version {
        Version::V5 => &V5,
        _ => &V3,
    }
}

thread_local! {
    /// Scratch buffer for a topic.
    static TOPIC: RefCell<Vec<u8>> = const { RefCell::new(Vec::new()) };
}

/// Calls `write` with the subject's topic, or returns `None` if it has none.
fn with_topic<R>(subject: &[u8], write: impl FnOnce(&[u8]) -> R) -> Option<R> {
    TOPIC.with_borrow_mut(|topic| {
        set_topic(subject, topic);
        (!topic.is_empty()).then(|| write(topic))
    })
}

impl PublishEncoder {
    /// Writes one message, using a topic alias if possible. Returns false, and writes nothing, if it has no topic or exceeds
    /// `max_bytes` even without the trace context that the broker has added.
    pub(crate) fn write_one(
        &self,
        out: &mut Vec<u8>,
        (run, entry): (&Run<'_>, &Entry),
        id: &[u8],
        aliases: &mut Aliases,
        max_bytes: usize,
    ) -> bool {
        if self.write_whole(out, (run, entry), id, aliases, max_bytes) {
            return true;
        }
        let (block, payload) = run.body(entry).split_at(entry.header_len as usize);
        let Some(block) = without_added(block) else {
            return false;
        };
        let buffer = [&block, payload].concat();
        let entry = Entry {
            body: Span::new(0, buffer.len()),
            header_len: block.len() as u32,
            ..*entry
        };
        let run = Run {
            buffer: &buffer,
            ..*run
        };
        self.write_whole(out, (&run, &entry), id, aliases, max_bytes)
    }

    fn write_whole(
        &self,
        out: &mut Vec<u8>,
        (run, entry): (&Run<'_>, &Entry),
        id: &[u8],
        aliases: &mut Aliases,
        max_bytes: usize,
    ) -> bool {
        let before = out.len();
        with_topic(run.subject, |topic| {
            let alias = aliases.assign(topic);
            self.put_head(out, run, entry, (topic, alias), Options::from_id(id));
            out.extend_from_slice(&run.body(entry)[entry.header_len as usize..]);
            let fits = out.len() - before <= max_bytes;
            if !fits {
                out.truncate(before);
                aliases.roll_back(topic, alias);
            }
            fits
        })
        .unwrap_or(false)
    }

    fn put_head(
        &self,
        out: &mut Vec<u8>,
        run: &Run<'_>,
        entry: &Entry,
        (topic, alias): (&[u8], Alias),
        options: Options,
    ) {
        let header_len = entry.header_len as usize;
        let mut retain = false;
        let mut properties = Vec::new();
        alias.encode(&mut properties);
        if options.subscription_id != 0 {
            encode::subscription_id(&mut properties, options.subscription_id);
        }
        if (header_len > 0 || !entry.reply.is_empty())
            && (self.0 == Version::V5 || options.retain_as_published)
        {
            let decoded = mqtt::decode(&run.body(entry)[..header_len], run.reply(entry));
            retain = options.retain_as_published && decoded.envelope.retain;
            if let Some(seconds) = decoded.expiry_s {
                encode::property(&mut properties, &Property::ExpiryS(seconds));
            }
            properties.extend_from_slice(&decoded.properties);
        }
        let head = encode::Head {
            dup: false,
            qos: QoS::AtMostOnce,
            retain,
            topic: alias.topic(topic),
            id: 0,
        };
        encode::publish_head(out, self.0, &head, &properties, entry.body.len() - header_len);
    }
}

impl Encoder for PublishEncoder {
    fn run(&self, out: &mut Vec<u8>, run: &Run<'_>, id: &[u8]) {
        let options = Options::from_id(id);
        with_topic(run.subject, |topic| {
            for entry in run.entries {
                self.put_head(out, run, entry, (topic, Alias::None), options);
                out.extend_from_slice(&run.body(entry)[entry.header_len as usize..]);
            }
        });
    }

    fn head(&self, out: &mut Vec<u8>, run: &Run<'_>, entry: &Entry, id: &[u8]) -> usize {
        let options = Options::from_id(id);
        let written = with_topic(run.subject, |topic| {
            self.put_head(out, run, entry, (topic, Alias::None), options)
        });
        // Without a topic, the whole body is skipped.
        written.map_or(entry.body.len(), |()| entry.header_len as usize)
    }

    fn tail(&self) -> &'static [u8] {
        b""
    }
}

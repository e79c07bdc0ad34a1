#![allow(clippy::unwrap_used)]

use bytes::Bytes;
use mainstem_core::{Entry, PeerInterest, PeerMessage, PeerOrigin, PeerRun, Run, Span};
use proptest::prelude::*;

use super::encode::Encoder;
use super::*;

/// An owned copy of a record.
#[derive(Clone, Debug, PartialEq)]
enum OwnedRecord {
    Interest(String, Vec<u8>, Option<Vec<u8>>, u32),
    Run {
        account: String,
        route: Option<Vec<u8>>,
        queue: Option<Vec<u8>>,
        flags: RunFlags,
        origin: Option<(u32, u64)>,
        messages: Messages,
    },
    Forward(u8, String, Option<(u32, u64)>, Messages),
    NoResponders((u32, u64), Vec<u8>, Vec<u8>),
    Urls(Vec<String>),
    WebsocketUrls(Vec<String>),
    LeafUrls(Vec<String>),
    InterestComplete,
}

#[derive(Clone, Debug, PartialEq)]
struct RunFlags {
    sole: bool,
    tapped: bool,
    is_returned: bool,
    is_last_offer: bool,
    declined_peers: u16,
}

fn run_flags() -> impl Strategy<Value = RunFlags> {
    any::<(bool, bool, bool, bool, u16)>().prop_map(
        |(sole, tapped, is_returned, is_last_offer, declined_peers)| RunFlags {
            sole,
            tapped,
            is_returned,
            is_last_offer,
            declined_peers,
        },
    )
}

/// A subject, and each message's reply subject, headers and payload.
type Messages = (Vec<u8>, Vec<(Vec<u8>, Vec<u8>, Vec<u8>)>);

fn bytes() -> impl Strategy<Value = Vec<u8>> {
    prop::collection::vec(any::<u8>(), 0..20)
}

fn messages() -> impl Strategy<Value = Messages> {
    (bytes(), prop::collection::vec((bytes(), bytes(), bytes()), 0..4))
}

fn name() -> impl Strategy<Value = String> {
    prop_oneof![Just("$G".to_owned()), Just("A".to_owned()), ".{0,6}"]
}

fn owned_record() -> impl Strategy<Value = OwnedRecord> {
    let maybe = || prop::option::of(bytes());
    prop_oneof![
        (name(), bytes(), maybe(), any::<u32>()).prop_map(|(a, f, q, c)| OwnedRecord::Interest(a, f, q, c)),
        (
            name(),
            maybe(),
            maybe(),
            run_flags(),
            any::<Option<(u32, u64)>>(),
            messages()
        )
            .prop_map(
                |(account, route, queue, flags, origin, messages)| OwnedRecord::Run {
                    account,
                    route,
                    queue,
                    flags,
                    origin,
                    messages
                }
            ),
        (any::<u8>(), name(), any::<Option<(u32, u64)>>(), messages())
            .prop_map(|(c, a, o, m)| OwnedRecord::Forward(c, a, o, m)),
        (any::<(u32, u64)>(), bytes(), bytes()).prop_map(|(o, s, r)| OwnedRecord::NoResponders(o, s, r)),
        prop::collection::vec(".{0,10}", 0..4).prop_map(OwnedRecord::Urls),
        prop::collection::vec(".{0,10}", 0..4).prop_map(OwnedRecord::WebsocketUrls),
        prop::collection::vec(".{0,10}", 0..4).prop_map(OwnedRecord::LeafUrls),
        Just(OwnedRecord::InterestComplete),
    ]
}

fn origin((worker, conn): (u32, u64)) -> PeerOrigin {
    PeerOrigin { worker, conn }
}

fn with_run<R>(messages: &Messages, with: impl FnOnce(Run<'_>) -> R) -> R {
    let mut buffer = Vec::new();
    let mut entries = Vec::new();
    for (reply, headers, payload) in &messages.1 {
        let start = buffer.len();
        buffer.extend_from_slice(reply);
        buffer.extend_from_slice(headers);
        buffer.extend_from_slice(payload);
        entries.push(Entry {
            reply: Span::new(start, reply.len()),
            body: Span::new(start + reply.len(), headers.len() + payload.len()),
            header_len: headers.len() as u32,
        });
    }
    with(Run {
        subject: &messages.0,
        buffer: &buffer,
        reply_buffer: &buffer,
        entries: &entries,
        shared: None,
    })
}

fn put(encoder: &mut Encoder, owned: &OwnedRecord) {
    match owned {
        OwnedRecord::Interest(account, filter, queue, count) => {
            encoder.message(&PeerMessage::Interest(PeerInterest {
                account,
                filter,
                queue: queue.as_deref(),
                count: *count,
            }))
        }
        OwnedRecord::Run {
            account,
            route,
            queue,
            flags,
            origin: from,
            messages,
        } => with_run(messages, |run| {
            encoder.message(&PeerMessage::Run(PeerRun {
                account,
                route: route.as_deref(),
                queue: queue.as_deref(),
                sole: flags.sole,
                tapped: flags.tapped,
                is_returned: flags.is_returned,
                is_last_offer: flags.is_last_offer,
                declined_peers: flags.declined_peers,
                origin: from.map(origin),
                run,
            }));
        }),
        OwnedRecord::Forward(channel, account, from, messages) => with_run(messages, |run| {
            encoder.message(&PeerMessage::Forward {
                channel: *channel,
                account,
                origin: from.map(origin),
                run,
            });
        }),
        OwnedRecord::NoResponders(from, subject, reply) => encoder.message(&PeerMessage::NoResponders {
            origin: origin(*from),
            subject,
            reply,
        }),
        OwnedRecord::Urls(urls) => encoder.urls(urls),
        OwnedRecord::WebsocketUrls(urls) => encoder.websocket_urls(urls),
        OwnedRecord::LeafUrls(urls) => encoder.leaf_urls(urls),
        OwnedRecord::InterestComplete => encoder.interest_complete(),
    }
}

fn to_owned_record(record: &Record<'_>) -> OwnedRecord {
    let to_pair = |origin: PeerOrigin| (origin.worker, origin.conn);
    match record {
        Record::Message(PeerMessage::Interest(wanted)) => OwnedRecord::Interest(
            wanted.account.to_owned(),
            wanted.filter.to_vec(),
            wanted.queue.map(<[u8]>::to_vec),
            wanted.count,
        ),
        Record::Message(PeerMessage::Run(run)) => OwnedRecord::Run {
            account: run.account.to_owned(),
            route: run.route.map(<[u8]>::to_vec),
            queue: run.queue.map(<[u8]>::to_vec),
            flags: RunFlags {
                sole: run.sole,
                tapped: run.tapped,
                is_returned: run.is_returned,
                is_last_offer: run.is_last_offer,
                declined_peers: run.declined_peers,
            },
            origin: run.origin.map(to_pair),
            messages: messages_of(&run.run),
        },
        Record::Message(PeerMessage::Forward {
            channel,
            account,
            origin,
            run,
        }) => OwnedRecord::Forward(
            *channel,
            (*account).to_owned(),
            origin.map(to_pair),
            messages_of(run),
        ),
        Record::Message(PeerMessage::NoResponders {
            origin,
            subject,
            reply,
        }) => OwnedRecord::NoResponders(to_pair(*origin), subject.to_vec(), reply.to_vec()),
        Record::Urls(urls) => OwnedRecord::Urls(urls.clone()),
        Record::WebsocketUrls(urls) => OwnedRecord::WebsocketUrls(urls.clone()),
        Record::LeafUrls(urls) => OwnedRecord::LeafUrls(urls.clone()),
        Record::InterestComplete => OwnedRecord::InterestComplete,
    }
}

fn messages_of(run: &Run<'_>) -> Messages {
    let entries = run.entries.iter().map(|entry| {
        let (headers, payload) = run.body(entry).split_at(entry.header_len as usize);
        (run.reply(entry).to_vec(), headers.to_vec(), payload.to_vec())
    });
    (run.subject.to_vec(), entries.collect())
}

fn decode_all(message: &Bytes) -> Result<Vec<OwnedRecord>, Malformed> {
    let mut all = Vec::new();
    decode(message, &mut |record| all.push(to_owned_record(&record)))?;
    Ok(all)
}

proptest! {
    #[test]
    fn records_round_trip(all in prop::collection::vec(owned_record(), 1..8)) {
        let mut encoder = Encoder::default();
        all.iter().for_each(|owned| put(&mut encoder, owned));
        let message = encoder.take();
        prop_assert!(encoder.is_empty());
        prop_assert_eq!(decode_all(&message), Ok(all));
    }

    #[test]
    fn truncated_or_corrupted_message_does_not_panic(
        all in prop::collection::vec(owned_record(), 1..4),
        at in any::<prop::sample::Index>(),
        byte in any::<u8>(),
    ) {
        let mut encoder = Encoder::default();
        all.iter().for_each(|owned| put(&mut encoder, owned));
        let message = encoder.take();
        let at = at.index(message.len());
        if let Ok(some) = decode_all(&message.slice(..at)) {
            prop_assert!(all.starts_with(&some));
        }
        let mut changed = message.to_vec();
        changed[at] = byte;
        let _ = decode_all(&Bytes::from(changed));
    }

    #[test]
    fn arbitrary_bytes_do_not_panic(bytes in prop::collection::vec(any::<u8>(), 0..200), is_versioned in any::<bool>()) {
        let mut bytes = bytes;
        if is_versioned {
            bytes.insert(0, VERSION);
        }
        let _ = Request::decode(&bytes);
        let _ = Status::decode(&bytes);
        let _ = decode_all(&Bytes::from(bytes));
    }

    #[test]
    fn requests_round_trip(name in ".{0,20}", asks in any::<bool>(), count in any::<u64>()) {
        for request in [Request::Open { name, needs_interest: asks }, Request::Fence { count }] {
            let bytes = request.encode();
            prop_assert_eq!(Request::decode(&bytes), Ok(request));
            let longer = [&bytes[..], b"x"].concat();
            prop_assert_eq!(Request::decode(&longer), Err(Malformed::TrailingBytes));
        }
    }
}

#[test]
fn large_run_is_split_into_several_messages() {
    let body = || (b"r".to_vec(), Vec::new(), vec![b'x'; 10 << 10]);
    let messages = (b"subject".to_vec(), (0..100).map(|_| body()).collect());
    let mut packer = Packer::default();
    with_run(&messages, |run| {
        packer.message(&PeerMessage::Run(PeerRun {
            account: "A",
            route: None,
            queue: None,
            sole: false,
            is_returned: false,
            is_last_offer: false,
            declined_peers: 0,
            tapped: true,
            origin: None,
            run,
        }));
    });
    packer.interest_complete();
    let packed = packer.take();
    assert!(packer.take().is_empty());
    assert_eq!(packed.len(), 8);
    let mut count = 0;
    for message in &packed {
        assert!(message.len() < 160 << 10);
        for owned in decode_all(message).unwrap() {
            if let OwnedRecord::Run {
                account, messages, ..
            } = owned
            {
                assert_eq!((account.as_str(), &messages.0[..]), ("A", &b"subject"[..]));
                count += messages.1.len();
            }
        }
    }
    assert_eq!(count, 100);
}

#[test]
fn statuses_round_trip() {
    for status in [
        Status::Accepted,
        Status::Resync,
        Status::Refused,
        Status::NotReady,
    ] {
        assert_eq!(Status::decode(&status.encode()), Ok(status));
    }
}

#[test]
fn large_bodies_are_not_copied() {
    let mut encoder = Encoder::default();
    let body = vec![b'x'; 20 << 10];
    let messages = (b"a".to_vec(), vec![(b"r".to_vec(), Vec::new(), body)]);
    let run = |messages: Messages| OwnedRecord::Forward(1, "A".to_owned(), None, messages);
    put(&mut encoder, &run(messages));
    put(
        &mut encoder,
        &run((b"a".to_vec(), vec![(Vec::new(), Vec::new(), b"x".to_vec())])),
    );
    let mut shared = Vec::new();
    decode(&encoder.take(), &mut |record| {
        if let Record::Message(PeerMessage::Forward { run, .. }) = record {
            shared.push(run.shared.is_some());
        }
    })
    .unwrap();
    assert_eq!(shared, [true, false]);
}

#[test]
fn bad_bytes_are_refused_with_a_reason() {
    let refused = |bytes: &'static [u8]| decode_all(&Bytes::from_static(bytes)).unwrap_err();
    assert_eq!(refused(b""), Malformed::Truncated);
    assert_eq!(refused(&[9]), Malformed::Version(9));
    assert_eq!(refused(&[VERSION, 99]), Malformed::UnknownKind(99));
    assert_eq!(refused(&[VERSION, ACCOUNT, 1, 0xff]), Malformed::InvalidUtf8);
    assert_eq!(refused(&[VERSION, ACCOUNT, 5, b'a']), Malformed::Truncated);
    let long = &[
        VERSION,
        NO_RESPONDERS,
        0xff,
        0xff,
        0xff,
        0xff,
        0xff,
        0xff,
        0xff,
        0xff,
        0xff,
        0x7f,
    ];
    assert_eq!(refused(long), Malformed::IntegerRange);
    assert_eq!(
        refused(&[VERSION, FORWARD, 0, 0, 0, 1, 0, 5, 1, b'x']),
        Malformed::HeaderLength
    );
}

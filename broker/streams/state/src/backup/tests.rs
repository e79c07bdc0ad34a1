use mainstem_record::{Native, Record};
use mainstem_rpc::Message as _;
use mainstem_rpc::backup::ManifestEntry;
use mainstem_rpc::directory::Row;

use super::{BackupError, Encoder, Header, Kind, Verifier, WithoutDirectory};
use crate::command::{Command, MoveStep, MoveSummary, MovedMessage, StreamId};
use crate::config::StreamConfig;

const STREAM: StreamId = StreamId(7);

fn encoded(command: &Command) -> Vec<u8> {
    let mut out = Vec::new();
    command.encode(&mut out);
    out
}

fn step(step: MoveStep) -> Vec<u8> {
    encoded(&Command::Moving {
        stream: STREAM,
        number: 0,
        step,
    })
}

fn message(stream: StreamId, seq: u64, subject: &[u8]) -> Vec<u8> {
    let record = Record::Native(Native {
        subject,
        ..Native::default()
    });
    let mut out = Vec::new();
    MovedMessage {
        move_id: 0,
        seq,
        timestamp_ns: 1,
        record,
    }
    .encode(stream, &mut out);
    out
}

/// Builds an archive of one stream: message 1, then `command`, ending at sequence 2.
fn archive(command: Vec<u8>) -> Vec<u8> {
    let config = StreamConfig {
        name: "S".into(),
        ..StreamConfig::default()
    };
    let mut bytes = Vec::new();
    config.encode(&mut bytes);
    let mut encoder = Encoder::new();
    encoder.push(
        Kind::Header,
        &Header {
            streams: 1,
            next_stream_id: 8,
            ..Header::default()
        }
        .encode_to_vec(),
    );
    encoder.push(
        Kind::Manifest,
        &ManifestEntry {
            id: STREAM.0,
            config: bytes.into(),
            ..ManifestEntry::default()
        }
        .encode_to_vec(),
    );
    for command in [
        step(MoveStep::Prepare {
            account: "A".into(),
            created_ns: 1,
            first_seq: 1,
            config: config.clone(),
        }),
        message(STREAM, 1, b"a"),
        command,
        step(MoveStep::Skip { up_to: 2 }),
        step(MoveStep::Verify {
            summary: MoveSummary {
                last_seq: 2,
                ..MoveSummary::default()
            },
            config,
        }),
    ] {
        encoder.push(Kind::Command, &command);
    }
    encoder.finish()
}

fn verify(archive: &[u8], chunk_bytes: usize) -> Result<Vec<u8>, BackupError> {
    let mut verifier = Verifier::default();
    archive
        .chunks(chunk_bytes)
        .try_for_each(|chunk| verifier.write(chunk))?;
    verifier.finish().map(|(_, digest)| digest.to_vec())
}

/// Builds a cluster's archive without streams, whose header declares `count` rows.
fn directory_archive(format: u32, count: u64, rows: &[(&str, Option<&'static str>)]) -> Vec<u8> {
    let header = Header {
        format,
        is_cluster: true,
        directory_rows: count,
        ..Header::default()
    };
    let mut encoder = Encoder::new();
    encoder.push(Kind::Header, &header.encode_to_vec());
    for (key, value) in rows {
        let row = Row {
            key: (*key).to_owned(),
            value: value.map(Into::into),
        };
        encoder.push(Kind::Directory, &row.encode_to_vec());
    }
    encoder.finish()
}

#[test]
fn directory_rows_are_counted_ordered_and_need_format_6() {
    let [a, b] = [("a", Some("1")), ("b", Some("2"))];
    verify(&directory_archive(6, 2, &[a, b]), 7).unwrap();
    for archive in [
        directory_archive(5, 2, &[a, b]),
        directory_archive(6, 1, &[a, b]),
        directory_archive(6, 3, &[a, b]),
        directory_archive(6, 2, &[b, a]),
        directory_archive(6, 2, &[a, a]),
        directory_archive(6, 1, &[("a", None)]),
        directory_archive(6, u64::MAX, &[]),
    ] {
        assert!(matches!(verify(&archive, 7), Err(BackupError::Damaged(_))));
    }
}

#[test]
fn removing_the_directory_keeps_everything_else() {
    let convert = |archive: &[u8]| {
        let mut converter = WithoutDirectory::default();
        let parts = archive.chunks(7).map(|chunk| converter.convert(chunk).unwrap());
        parts.flatten().collect::<Vec<_>>()
    };
    let with_rows = directory_archive(6, 1, &[("a", Some("1"))]);
    assert_eq!(convert(&with_rows), directory_archive(6, 0, &[]));
    assert!(verify(&convert(&with_rows[..with_rows.len() - 1]), 7).is_err());
    let with_stream = archive(message(STREAM, 2, &vec![b'a'; 200_000]));
    assert_eq!(
        verify(&convert(&with_stream), 4096).unwrap(),
        verify(&with_stream, 4096).unwrap()
    );
}

#[test]
fn chunk_boundaries_do_not_matter() {
    let archive = archive(message(STREAM, 2, &vec![b'a'; 200_000]));
    for chunk_bytes in [1, 7, 4096, archive.len()] {
        verify(&archive, chunk_bytes).unwrap();
    }
}

#[test]
fn every_truncation_and_change_of_contents_is_detected() {
    let archive = archive(message(STREAM, 2, b"b"));
    let digest = verify(&archive, 64).unwrap();
    for at in 0..archive.len() {
        assert!(verify(&archive[..at], 64).is_err(), "cut at {at}");
        for bit in 0..8 {
            let mut changed = archive.clone();
            changed[at] ^= 1 << bit;
            // A changed back-reference can point at equal bytes.
            assert!(
                verify(&changed, 64).ok().is_none_or(|same| same == digest),
                "bit {bit} at {at}"
            );
        }
    }
    assert!(verify(&[&archive[..], &b"x"[..]].concat(), 64).is_err());
}

#[test]
fn valid_checksums_do_not_admit_invalid_commands() {
    for command in [
        message(StreamId(8), 2, b"b"),
        message(STREAM, 1, b"b"),
        message(STREAM, u64::MAX, b"b"),
        message(STREAM, 2, b"b 1 0\r\n"),
        encoded(&Command::DeleteStream { stream: STREAM }),
        step(MoveStep::CutOver),
        step(MoveStep::TransactionState { row: Box::new([1]) }),
        step(MoveStep::Deleted {
            first_seq: 0,
            ranges: vec![(1, 9)],
        }),
        vec![255],
    ] {
        assert!(
            matches!(
                verify(&archive(command.clone()), 64),
                Err(BackupError::Damaged(_))
            ),
            "{command:?}"
        );
    }
}

//! Parser for the undo log that `faultfs.c` writes.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};

/// A file system operation, with the data needed to undo it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FileOp {
    Write {
        inode: u64,
        offset: u64,
        length: u64,
        old_size: u64,
        old_bytes: Vec<u8>,
    },
    /// `removed` holds the bytes that followed the new end of the file.
    Truncate {
        inode: u64,
        size: u64,
        old_size: u64,
        removed: Vec<u8>,
    },
    Create {
        path: PathBuf,
    },
    Unlink {
        inode: u64,
        path: PathBuf,
    },
    Rename {
        from: PathBuf,
        to: PathBuf,
        replaced: Option<u64>,
    },
    CreateDir {
        path: PathBuf,
    },
    SyncFile {
        inode: u64,
        last_synced_record: u64,
    },
    /// An fsync that failed, and marked the pages of all earlier writes clean.
    FailedSync {
        inode: u64,
    },
    SyncDir {
        path: PathBuf,
        last_synced_record: u64,
    },
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    pub number: u64,
    pub op: FileOp,
}

/// Reads all records. A truncated last record is removed, because its operation never ran. The process must have exited.
pub fn read(file: &Path) -> Result<Vec<Record>> {
    let bytes = match std::fs::read(file) {
        Ok(bytes) => bytes,
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Vec::new(),
        Err(error) => return Err(error.into()),
    };
    let mut rest = bytes.as_slice();
    let mut records = Vec::new();
    while let Some((length, tail)) = rest.split_first_chunk::<4>() {
        let length = u32::from_le_bytes(*length) as usize;
        if tail.len() < length {
            break;
        }
        let (record, tail) = tail.split_at(length);
        records.push(parse(record).context("a record of the undo log is not whole")?);
        rest = tail;
    }
    if !rest.is_empty() {
        let file = std::fs::File::options().write(true).open(file)?;
        file.set_len((bytes.len() - rest.len()) as u64)?;
    }
    Ok(records)
}

fn parse(mut bytes: &[u8]) -> Result<Record> {
    let input = &mut bytes;
    let [kind] = take::<1>(input)?;
    let [number, inode, a, b] = [
        read_u64(input)?,
        read_u64(input)?,
        read_u64(input)?,
        read_u64(input)?,
    ];
    let lengths = [read_u16(input)?, read_u16(input)?];
    let [one, two] = lengths.map(|length| read_path(input, length));
    let one = one?;
    let two = two?;
    let op = match kind {
        b'W' => FileOp::Write {
            inode,
            offset: a,
            old_size: b,
            length: read_u64(input)?,
            old_bytes: input.to_vec(),
        },
        b'T' => FileOp::Truncate {
            inode,
            size: a,
            old_size: b,
            removed: input.to_vec(),
        },
        b'C' => FileOp::Create { path: one },
        b'U' => FileOp::Unlink { inode, path: one },
        b'R' => FileOp::Rename {
            from: one,
            to: two,
            replaced: (a != 0).then_some(a),
        },
        b'M' => FileOp::CreateDir { path: one },
        b'S' => FileOp::SyncFile {
            inode,
            last_synced_record: a,
        },
        b'F' => FileOp::FailedSync { inode },
        b'D' => FileOp::SyncDir {
            path: one,
            last_synced_record: a,
        },
        kind => bail!("unknown kind {kind}"),
    };
    Ok(Record { number, op })
}

fn take<const N: usize>(input: &mut &[u8]) -> Result<[u8; N]> {
    let (taken, rest) = input.split_first_chunk::<N>().context("too short")?;
    *input = rest;
    Ok(*taken)
}

fn read_u64(input: &mut &[u8]) -> Result<u64> {
    take(input).map(u64::from_le_bytes)
}

fn read_u16(input: &mut &[u8]) -> Result<usize> {
    take(input).map(|bytes| usize::from(u16::from_le_bytes(bytes)))
}

fn read_path(input: &mut &[u8], length: usize) -> Result<PathBuf> {
    let (name, rest) = input.split_at_checked(length).context("too short")?;
    *input = rest;
    Ok(PathBuf::from(std::str::from_utf8(name)?))
}

//! The resolver's directory. As with nats-server, an account is `KEY.jwt`, which its deletion renames to `KEY.jwt.deleted`. In
//! addition, `KEY.jwt.tombstone` holds a deletion's `iat`, and a file's modification time is when its record was received.
//! `KEY.jwt.deletion` holds the operator's signed request, which proves the deletion to a leaf.

use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, Read as _, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use mainstem_auth::Authenticator;
use nats_jwt::{KeyKind, MAX_JWT_BYTES};

use super::error::FileError;
use super::record::{Record, unix_ms};

const JWT: &str = "jwt";
const TOMBSTONE: &str = "jwt.tombstone";
const DELETED: &str = "jwt.deleted";
const DELETION: &str = "jwt.deletion";
const TEMPORARY: &str = "tmp";

/// The result of reading one file of the resolver's directory.
pub(super) struct Loaded {
    pub(super) path: PathBuf,
    pub(super) key: String,
    pub(super) record: Result<Record, FileError>,
}

/// Reads and verifies all records. A missing directory is empty.
pub(super) fn load(dir: &Path, users: &Authenticator) -> io::Result<Vec<Loaded>> {
    let entries = match fs::read_dir(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries?,
    };
    let mut loaded = Vec::new();
    for entry in entries {
        let entry = entry?;
        let name = entry.file_name();
        if let Some((key, extension @ (JWT | TOMBSTONE))) = name.to_string_lossy().split_once('.') {
            let path = entry.path();
            let record = read(&path, key, extension, users);
            loaded.push(Loaded {
                path,
                key: key.to_owned(),
                record,
            });
        }
    }
    Ok(loaded)
}

fn read(path: &Path, key: &str, extension: &str, users: &Authenticator) -> Result<Record, FileError> {
    if !KeyKind::Account.matches(key) {
        return Err(FileError::InvalidName);
    }
    let metadata = fs::metadata(path)?;
    if !metadata.is_file() {
        return Err(FileError::NotAFile);
    }
    let text = read_text(path)?;
    let received_ms = unix_ms(metadata.modified()?);
    if extension == TOMBSTONE {
        return Ok(Record {
            issued_at: text.trim().parse().map_err(|_| FileError::InvalidTombstone)?,
            received_ms,
            jwt: None,
        });
    }
    let jwt = users.verify_account(nats_jwt::undecorate(&text))?;
    if jwt.subject != key {
        return Err(FileError::WrongAccount(jwt.subject.clone()));
    }
    Ok(Record::of(jwt, received_ms))
}

fn read_text(path: &Path) -> io::Result<String> {
    io::read_to_string(File::open(path)?.take(2 * MAX_JWT_BYTES as u64))
}

pub(super) fn read_deletion(dir: &Path, key: &str) -> io::Result<String> {
    read_text(&dir.join(format!("{key}.{DELETION}")))
}

pub(super) fn save_deletion(dir: &Path, key: &str, request: &str) -> io::Result<()> {
    if read_deletion(dir, key).is_ok_and(|saved| saved == request) {
        return Ok(());
    }
    create(dir)?;
    write(
        &dir.join(format!("{key}.{DELETION}")),
        request,
        unix_ms(SystemTime::now()),
    )?;
    sync_names(dir)
}

/// Replaces an account's record atomically and durably.
pub(super) fn save(dir: &Path, key: &str, record: &Record) -> io::Result<()> {
    create(dir)?;
    let path = |extension: &str| dir.join(format!("{key}.{extension}"));
    let (extension, text) = match &record.jwt {
        Some(jwt) => (JWT, jwt.text().to_owned()),
        None => (TOMBSTONE, record.issued_at.to_string()),
    };
    let written = write(&path(TEMPORARY), &text, record.received_ms)
        .and_then(|()| fs::rename(path(TEMPORARY), path(extension)));
    if written.is_err() {
        // Remove the temporary file to free its space. If that fails too, the next write replaces the file.
        let _ = fs::remove_file(path(TEMPORARY));
        return written;
    }
    sync_names(dir)?;
    // Clean up the superseded JWT or tombstone, if any. A failure is harmless, because the newer record wins at load time.
    let _ = match record.jwt {
        Some(_) => fs::remove_file(path(TOMBSTONE)),
        None => fs::rename(path(JWT), path(DELETED)),
    };
    Ok(())
}

fn write(path: &Path, text: &str, modified_ms: u64) -> io::Result<()> {
    let mut options = OpenOptions::new();
    let mut file = options
        .write(true)
        .create(true)
        .truncate(true)
        .mode(0o600)
        .open(path)?;
    file.write_all(text.as_bytes())?;
    file.set_modified(UNIX_EPOCH + Duration::from_millis(modified_ms))?;
    file.sync_all()
}

fn create(dir: &Path) -> io::Result<()> {
    if dir.is_dir() {
        return Ok(());
    }
    let parent = dir.parent().filter(|parent| !parent.as_os_str().is_empty());
    parent.map_or(Ok(()), create)?;
    DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
    // Remove the new directory if the sync fails. Otherwise the next attempt would find it and assume that it is durable.
    sync_names(parent.unwrap_or(Path::new("."))).inspect_err(|_| drop(fs::remove_dir(dir)))
}

/// Syncs a directory, which makes file creations and renames in it durable.
pub(super) fn sync_names(dir: &Path) -> io::Result<()> {
    File::open(dir)?.sync_all()
}

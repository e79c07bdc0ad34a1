//! `mainstem backup` and `mainstem restore`.

use std::fs::{self, File};
use std::io::{IsTerminal as _, Read as _, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use async_nats::{Request, RequestErrorKind};
use clap::Args;
use futures_util::StreamExt as _;
use mainstem_core::subject::is_private_upload;
use mainstem_streams_state::backup::{Verifier, WithoutDirectory};
use serde::de::{DeserializeOwned, IgnoredAny};
use serde::{Deserialize, Serialize};
use serde_json::json;
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::timeout;

use crate::args::Client;
use crate::jetstream::{self, Refusal};
use crate::{Server, errln, escape, print};

/// Extra time per transfer step, added to `--timeout`: the server may wait for elections, and one chunk can hold a thousand
/// streams.
const STEP_TIMEOUT: Duration = Duration::from_secs(120);
const CONNECTION_CHECK_INTERVAL: Duration = Duration::from_millis(250);
const CHUNK_BYTES: usize = 64 << 10;

#[derive(Clone, Debug, Args)]
pub struct Backup {
    #[command(flatten)]
    pub client: Client,
    /// Archive to create
    file: PathBuf,
    /// Replace the file if it exists
    #[arg(long, short)]
    force: bool,
    /// Omit streams that have no leader and messages that have no good copy, instead of failing
    #[arg(long)]
    skip_unavailable: bool,
    /// Omit the managed users, roles, accounts, ACLs, quotas and revocations
    #[arg(long)]
    skip_users: bool,
}

#[derive(Clone, Debug, Args)]
pub struct Restore {
    #[command(flatten)]
    pub client: Client,
    /// Archive written by `mainstem backup`
    file: PathBuf,
    /// Only verify the archive, without connecting
    #[arg(long)]
    pub(crate) check: bool,
    /// Restore only the streams, and not the managed users, roles, accounts, ACLs, quotas and revocations
    #[arg(long, conflicts_with = "check")]
    skip_users: bool,
}

/// What a restore does with the archive's managed users.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Users {
    Absent,
    Skipped,
    Restored,
}

/// What an archive holds, and the server's warnings about its transfer.
#[derive(Serialize)]
struct Summary {
    taken_unix_s: u64,
    streams: u64,
    messages: u64,
    bytes: u64,
    directory_rows: u64,
    archive_bytes: u64,
    checksum: String,
    warnings: Vec<String>,
}

#[derive(Serialize)]
struct BackupRequest<'a> {
    deliver_subject: &'a str,
    skip_unavailable: bool,
    window_size: usize,
    #[serde(skip_serializing_if = "Option::is_none")]
    users: Option<bool>,
}

/// The response to the start of a restore.
#[derive(Default, Deserialize)]
struct Accepted {
    deliver_subject: Option<String>,
}

/// The response to the start of a backup, or to the end of a restore.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Outcome {
    warnings: Vec<String>,
}

impl Restore {
    /// Reads the whole archive, and returns its summary.
    fn verify(&self) -> Result<Summary> {
        let read = || -> Result<Summary> {
            let mut file = File::open(&self.file)?;
            let mut verifier = Verifier::default();
            let mut progress = Progress::new("Verifying", "bytes");
            let mut done = 0;
            let total = file.metadata()?.len();
            ensure!(file.metadata()?.is_file(), "not a regular file");
            while let Some(chunk) = read_chunk(&mut file, CHUNK_BYTES)? {
                verifier.write(&chunk)?;
                done += chunk.len() as u64;
                progress.show((done, total));
            }
            summary(&verifier, done)
        };
        read().with_context(|| format!("cannot use {}", self.file.display()))
    }

    pub(crate) fn check(&self) -> Result<()> {
        report(self.client.json, "Verified", &self.verify()?)
    }
}

impl Server {
    pub(super) async fn backup(&self, args: Backup) -> Result<()> {
        let path = args.file.display();
        ensure!(
            !args.file.exists() || args.file.is_file(),
            "{path} is not a regular file"
        );
        ensure!(
            !args.file.exists() || args.force,
            "{path} exists; --force replaces it"
        );
        let mut interrupt = signal(SignalKind::interrupt())?;
        let mut terminate = signal(SignalKind::terminate())?;
        let mut partial =
            PartialArchive::create(&args.file).with_context(|| format!("cannot create {path}"))?;
        let summary = tokio::select! {
            downloaded = self.while_connected(self.download(&mut partial.file, &args)) => downloaded?,
            _ = interrupt.recv() => bail!("interrupted"),
            _ = terminate.recv() => bail!("interrupted"),
        };
        partial
            .rename(&args.file)
            .with_context(|| format!("cannot write {path}"))?;
        report(self.as_json, "Backed up", &summary)
    }

    async fn download(&self, file: &mut File, args: &Backup) -> Result<Summary> {
        let inbox = self.client.new_inbox();
        let mut chunks = self.client.subscribe(inbox.clone()).await?;
        let create = async |users: Option<bool>| -> Result<Outcome> {
            let request = BackupRequest {
                deliver_subject: &inbox,
                skip_unavailable: args.skip_unavailable,
                window_size: 2 << 20,
                users,
            };
            self.transfer_request("$JS.API.BACKUP.CREATE", serde_json::to_vec(&request)?)
                .await
        };
        let Outcome { mut warnings } = match create(Some(!args.skip_users)).await {
            // A release without managed users.
            Err(error) if error.to_string().contains(r#"unknown field "users""#) => create(None).await?,
            response => response?,
        };
        let mut verifier = Verifier::default();
        let mut progress = Progress::new("Backing up", "messages");
        loop {
            let chunk = timeout(self.timeout + STEP_TIMEOUT, chunks.next())
                .await
                .ok()
                .flatten()
                .context("the server stopped sending")?;
            if let Some(status) = chunk.status {
                ensure!(
                    status.is_success(),
                    "{}",
                    escape::text(&chunk.description.unwrap_or_default())
                );
                let summary = summary(&verifier, file.metadata()?.len())?;
                warnings.extend(summary.warnings);
                return Ok(Summary { warnings, ..summary });
            }
            verifier.write(&chunk.payload)?;
            file.write_all(&chunk.payload)
                .context("cannot write the archive")?;
            if let Some(reply) = chunk.reply {
                self.client.publish(reply, "".into()).await?;
            }
            progress.show(verifier.progress());
        }
    }

    pub(super) async fn restore(&self, args: Restore) -> Result<()> {
        // Verify on a separate thread, so that the connection keeps answering pings.
        let (verified, summary) = tokio::sync::oneshot::channel();
        let copy = args.clone();
        std::thread::Builder::new().spawn(move || drop(verified.send(copy.verify())))?;
        let mut summary = summary.await??;
        let users = match (summary.directory_rows, args.skip_users) {
            (0, _) => Users::Absent,
            (_, true) => Users::Skipped,
            (_, false) => Users::Restored,
        };
        let outcome = self
            .while_connected(self.upload(File::open(&args.file)?, users))
            .await?;
        summary.warnings.extend(outcome.warnings);
        if users == Users::Skipped {
            summary.directory_rows = 0;
        }
        report(self.as_json, "Restored", &summary)
    }

    async fn upload(&self, mut file: File, users: Users) -> Result<Outcome> {
        let request = json!({"users": users == Users::Restored});
        let accepted: Accepted = self
            .transfer_request("$JS.API.BACKUP.RESTORE", request.to_string().into())
            .await?;
        let subject = accepted.deliver_subject.as_deref().context("invalid response")?;
        ensure!(
            users != Users::Restored || is_private_upload(subject.as_bytes()),
            "the archive has managed users, which this server cannot restore: upgrade it, or use --skip-users"
        );
        let mut converter = (users == Users::Skipped).then(WithoutDirectory::default);
        let chunk_bytes = CHUNK_BYTES.min(self.client.server_info().max_payload);
        let mut progress = Progress::new("Restoring", "bytes");
        let mut done = 0;
        let total = file.metadata()?.len();
        while let Some(mut bytes) = read_chunk(&mut file, chunk_bytes)? {
            done += bytes.len() as u64;
            if let Some(converter) = &mut converter {
                bytes = converter.convert(&bytes)?;
            }
            for chunk in bytes.chunks(chunk_bytes) {
                self.transfer_request::<IgnoredAny>(subject, chunk.to_vec())
                    .await?;
            }
            progress.show((done, total));
        }
        self.transfer_request(subject, Vec::new()).await
    }

    /// An empty response, which acknowledges a chunk, yields the default value.
    async fn transfer_request<T: Default + DeserializeOwned>(
        &self,
        subject: &str,
        payload: Vec<u8>,
    ) -> Result<T> {
        let request = Request::new()
            .payload(payload.into())
            .timeout(Some(self.timeout + STEP_TIMEOUT));
        let response = self
            .client
            .send_request(subject.to_owned(), request)
            .await
            .map_err(|error| match error.kind() {
                RequestErrorKind::NoResponders => anyhow!(
                    "no responders: the server is not ready, does not support this, or ended the transfer"
                ),
                _ => error.into(),
            })?;
        if response.payload.is_empty() {
            return Ok(T::default());
        }
        jetstream::parse(&response.payload)?
            .map_err(|refusal: Refusal| anyhow!(escape::text(&refusal.description)))
    }

    /// Runs `transfer`, and fails if the connection is lost. A transfer is tied to one connection, but the NATS client
    /// reconnects silently.
    async fn while_connected<T>(&self, transfer: impl Future<Output = Result<T>>) -> Result<T> {
        let connection = || {
            (
                self.client.connection_state(),
                self.client
                    .statistics()
                    .connects
                    .load(std::sync::atomic::Ordering::Relaxed),
            )
        };
        let first = connection();
        let lost = async {
            while connection() == first {
                tokio::time::sleep(CONNECTION_CHECK_INTERVAL).await;
            }
        };
        tokio::select! {
            result = transfer => result,
            () = lost => bail!("the connection was lost: run the command again"),
        }
    }
}

fn read_chunk(file: &mut File, max_bytes: usize) -> Result<Option<Vec<u8>>> {
    let mut chunk = Vec::with_capacity(max_bytes);
    Ok((file.take(max_bytes as u64).read_to_end(&mut chunk)? > 0).then_some(chunk))
}

fn summary(verifier: &Verifier, archive_bytes: u64) -> Result<Summary> {
    let (header, digest) = verifier.finish()?;
    let omitted = verifier.omitted_messages();
    let mut warnings =
        Vec::from_iter((omitted > 0).then(|| format!("damaged messages that the archive lacks: {omitted}")));
    warnings.extend(verifier.omissions().iter().map(|range| {
        format!(
            "stream {:?} of account {:?} lacks sequences {} to {}",
            range.stream, range.account, range.first, range.last
        )
    }));
    Ok(Summary {
        taken_unix_s: header.taken_ns / 1_000_000_000,
        streams: header.streams,
        messages: header.messages.saturating_sub(omitted),
        bytes: header.bytes,
        directory_rows: header.directory_rows,
        archive_bytes,
        checksum: digest.iter().map(|byte| format!("{byte:02x}")).collect(),
        warnings,
    })
}

fn report(as_json: bool, verb: &str, summary: &Summary) -> Result<()> {
    for warning in &summary.warnings {
        errln!("warning: {}", escape::text(warning));
    }
    if as_json {
        return print::json(&json!(summary));
    }
    let Summary {
        streams,
        messages,
        directory_rows,
        ..
    } = summary;
    let bytes = print::bytes(&summary.bytes.into());
    let mut pairs = vec![
        (verb, format!("{streams} streams, {messages} messages, {bytes}")),
        ("Archive", print::bytes(&summary.archive_bytes.into())),
        ("Checksum", summary.checksum.clone()),
    ];
    if *directory_rows > 0 {
        let rows = format!("{directory_rows} rows of users, roles, accounts, ACLs, quotas and revocations");
        pairs.insert(1, ("Managed", rows));
    }
    print::pairs(&pairs)
}

/// A temporary file that is renamed to the archive's name once complete, and deleted otherwise.
struct PartialArchive {
    path: PathBuf,
    file: File,
}

impl PartialArchive {
    fn create(archive: &Path) -> std::io::Result<Self> {
        let mut path = std::path::absolute(archive)?.into_os_string();
        path.push(format!(
            ".{:x}.partial",
            std::time::UNIX_EPOCH.elapsed().unwrap_or_default().as_nanos()
        ));
        let file = File::options()
            .write(true)
            .create_new(true)
            .mode(0o600)
            .open(&path)?;
        Ok(Self {
            path: path.into(),
            file,
        })
    }

    fn rename(self, archive: &Path) -> std::io::Result<()> {
        self.file.sync_all()?;
        fs::rename(&self.path, archive)?;
        self.path
            .parent()
            .map_or(Ok(()), |directory| File::open(directory)?.sync_all())
    }
}

impl Drop for PartialArchive {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.path);
    }
}

/// Progress display on standard error: one updating line on a terminal, otherwise a new line every few seconds.
struct Progress {
    activity: &'static str,
    unit: &'static str,
    is_terminal: bool,
    last: Option<(Instant, u64)>,
}

impl Progress {
    fn new(activity: &'static str, unit: &'static str) -> Self {
        Self {
            activity,
            unit,
            is_terminal: std::io::stderr().is_terminal(),
            last: None,
        }
    }

    fn show(&mut self, (done, total): (u64, u64)) {
        let (interval_ms, end) = if self.is_terminal {
            (200, '\r')
        } else {
            (5000, '\n')
        };
        if self.last.is_none_or(|(at, shown)| {
            at.elapsed().as_millis() >= interval_ms || (done == total && shown < total)
        }) {
            self.last = Some((Instant::now(), done));
            let percent = done.saturating_mul(100).checked_div(total).unwrap_or(100);
            let _ = write!(
                std::io::stderr(),
                "{}: {percent}% ({done} of {total} {}){end}",
                self.activity,
                self.unit
            );
        }
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        if self.is_terminal && self.last.is_some() {
            let _ = writeln!(std::io::stderr());
        }
    }
}

//! Flips a bit in, or truncates, each kind of store file, and checks that the damage is reported and never served as data.
//!
//! `DAMAGE_SEED` selects different offsets.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use data_encoding::BASE64;
use mainstem_tests::jetstream::Api;
use mainstem_tests::mount::Mount;
use mainstem_tests::operator::until;
use mainstem_tests::process::Timed as _;
use mainstem_tests::random::Random;
use mainstem_tests::server::{Launch, Server, Signal};
use mainstem_tests::{binaries, bulk};
use serde_json::json;
use tempfile::TempDir;

const STREAM: &str = "kept";
/// Long enough for the watermark file to catch up with the durable log.
const WATERMARK_LAG: Duration = Duration::from_secs(3);
/// A message of this size makes its commit go to a blob.
const BLOB_MESSAGE_BYTES: usize = 400_000;
const READS_IN_FLIGHT: usize = 250;

/// An undamaged store and the messages that it acknowledged.
struct IntactStore {
    dir: TempDir,
    messages: BTreeMap<u64, String>,
    /// The log was purged, so the state cannot be rebuilt from it.
    is_log_purged: bool,
}

/// The broker's reaction to a damaged store.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum StartupOutcome {
    /// Nothing was lost: the damaged data was unused or redundant.
    Intact,
    /// The broker refuses to start and reports the damage.
    Refused,
    /// The broker runs read-only and reports the damage.
    ReadOnly,
    /// The broker stores new messages, and names each one that it cannot read.
    Degraded,
}

fn store_dir(dir: &Path) -> PathBuf {
    dir.join("store")
}

/// Copies sparsely, because the ballast is far larger than the data.
fn copy(from: &Path, to: &Path) -> Result<()> {
    let status = Command::new("cp")
        .args(["-a", "--sparse=always"])
        .arg(from)
        .arg(to)
        .timed_status()?;
    ensure!(status.success(), "cp: {status}");
    Ok(())
}

async fn publish(api: &mut Api, messages: &mut BTreeMap<u64, String>, count: u64) -> Result<()> {
    let mut random = Random::new(count);
    let mut waiting = Vec::new();
    for number in 1..=count {
        let filler = if number % 500 == 0 {
            BLOB_MESSAGE_BYTES
        } else {
            random.within(0..1500) as usize
        };
        let payload = format!("{} {}", random.number(), "z".repeat(filler));
        let reply = api
            .send_request(
                &format!("{STREAM}.{}", random.within(0..20)),
                &[],
                payload.as_bytes(),
            )
            .await?;
        waiting.push((reply, payload));
    }
    for (reply, payload) in waiting {
        let ack: serde_json::Value = serde_json::from_slice(&api.await_response(&reply).await?.payload)?;
        ensure!(ack["error"].is_null(), "{ack}");
        messages.insert(ack["seq"].as_u64().context("a sequence")?, payload);
    }
    Ok(())
}

fn launch(dir: &Path) -> Result<Launch> {
    Ok(Launch::nats_server(&binaries::broker()?, "")?
        .args(["-js", "-sd"])
        .arg(store_dir(dir)))
}

fn start(dir: &Path) -> Result<Server> {
    launch(dir)?.start()
}

/// Publishes test messages mixed with short-lived ones, until log cleaning has copied surviving messages to a new SST file in
/// `cold/`.
async fn publish_until_log_cleaning(
    api: &mut Api,
    messages: &mut BTreeMap<u64, String>,
    dir: &Path,
) -> Result<()> {
    let newest = || -> Result<_> {
        let cold = list_files(&store_dir(dir).join("jetstream/cold"))?;
        Ok(cold
            .into_iter()
            .rfind(|file| file.extension().is_some_and(|end| end == "sst")))
    };
    let before = newest()?;
    api.stream("garbage", bulk::config(1, 1)).await?;
    until("cleaning writes a table", async || {
        publish(api, messages, 5).await?;
        bulk::store(api, "garbage", 16, 64 << 10).await?;
        Ok((newest()? > before).then_some(()))
    })
    .await
}

/// Builds a store with every kind of file: some closed by a clean stop, some left open by a kill.
async fn build_store(is_log_purged: bool) -> Result<IntactStore> {
    let live = tempfile::tempdir()?;
    // A small disk has small segments, and purges its log early.
    let _disk = is_log_purged.then(|| Mount::new(live.path(), 64)).transpose()?;
    // The first run writes no blobs, so that the log's tables hold messages and not only pointers.
    let mut server = launch(live.path())?
        .env("MAINSTEM_STREAMS_BLOB_THRESHOLD", "1GiB")
        .start()?;
    let mut messages = BTreeMap::new();
    Api::open(&server).await?.stream(STREAM, json!({})).await?;
    for _ in 0..2 {
        publish(&mut Api::open(&server).await?, &mut messages, 1000).await?;
        if is_log_purged {
            publish_until_log_cleaning(&mut Api::open(&server).await?, &mut messages, live.path()).await?;
        }
        server.signal(Signal::TERM)?;
        server.await_exit()?;
        server = start(live.path())?;
    }
    // A run may leave no blob: a commit that also purges the log uses the WAL, and log cleaning deletes sealed segments' blobs.
    for run in 1.. {
        publish(&mut Api::open(&server).await?, &mut messages, 500).await?;
        tokio::time::sleep(WATERMARK_LAG).await;
        server.signal(Signal::KILL)?;
        server.await_exit()?;
        if largest_of_each_kind(&store_dir(live.path()))?.contains_key("blobs/*.blob") {
            break;
        }
        ensure!(run < 5, "{run} runs left no blob: {}", server.log());
        server = start(live.path())?;
    }
    let dir = tempfile::tempdir()?;
    copy(&store_dir(live.path()), &store_dir(dir.path()))?;
    Ok(IntactStore {
        dir,
        messages,
        is_log_purged,
    })
}

/// Classifies a file by directory and name. Returns `None` if it holds no data that could be lost.
fn file_kind(file: &Path) -> Option<String> {
    let name = file.file_name()?.to_str()?;
    let dir = file.parent()?.file_name()?.to_str()?;
    let is_disposable = name.starts_with("LOG") || ["LOCK", "lock", "ballast"].contains(&name);
    if is_disposable || std::fs::metadata(file).ok()?.len() == 0 {
        return None;
    }
    let kind = match name.rsplit_once('.') {
        Some((_, extension)) => format!("*.{extension}"),
        None => name.trim_end_matches(|c: char| c.is_ascii_digit()).to_owned(),
    };
    Some(format!("{dir}/{kind}"))
}

fn list_files(dir: &Path) -> Result<Vec<PathBuf>> {
    let mut all = Vec::new();
    for entry in std::fs::read_dir(dir)? {
        let path = entry?.path();
        if path.is_dir() {
            all.extend(list_files(&path)?)
        } else {
            all.push(path)
        }
    }
    all.sort();
    Ok(all)
}

/// Returns the largest file of each kind.
fn largest_of_each_kind(dir: &Path) -> Result<BTreeMap<String, PathBuf>> {
    let mut kinds: BTreeMap<String, (u64, PathBuf)> = BTreeMap::new();
    for file in list_files(dir)? {
        let Some(kind) = file_kind(&file) else { continue };
        let size = std::fs::metadata(&file)?.len();
        let largest = kinds.entry(kind).or_default();
        if size > largest.0 {
            *largest = (size, file);
        }
    }
    Ok(kinds.into_iter().map(|(kind, (_, file))| (kind, file)).collect())
}

#[derive(Clone, Copy, Debug)]
enum Corruption {
    Flip,
    Cut,
    /// Flips a bit in the length of a MANIFEST record, so that it looks like a torn write.
    FlipLength,
    /// Truncates a MANIFEST between two records, so that every checksum is valid.
    CutAtRecord,
}

/// Returns the offset of a random MANIFEST record. Records are `[checksum u32][length u16][type u8][data]`, in blocks of 32 KiB.
fn random_record_offset(bytes: &[u8], random: &mut Random) -> u64 {
    let mut offsets = Vec::new();
    let mut at = 0;
    while let Some(header) = bytes.get(at..at + 7) {
        offsets.push(at as u64);
        at += 7 + usize::from(u16::from_le_bytes([header[4], header[5]]));
        let block_end = at.next_multiple_of(32 << 10);
        if block_end - at < 7 {
            at = block_end;
        }
    }
    offsets[random.within(0..offsets.len() as u64) as usize]
}

fn corrupt(file: &Path, corruption: Corruption, random: &mut Random) -> Result<u64> {
    let mut bytes = std::fs::read(file)?;
    // Files are preallocated, so trailing zeros were never written.
    let end = bytes
        .iter()
        .rposition(|byte| *byte != 0)
        .context("the file is empty")? as u64
        + 1;
    let at = match corruption {
        Corruption::Flip | Corruption::Cut => random.within(0..end),
        Corruption::FlipLength => random_record_offset(&bytes, random) + 5,
        Corruption::CutAtRecord => random_record_offset(&bytes, random),
    };
    match corruption {
        Corruption::Flip => bytes[at as usize] ^= 1 << random.within(0..8),
        Corruption::FlipLength => bytes[at as usize] ^= 1 << random.within(4..7),
        Corruption::Cut | Corruption::CutAtRecord => bytes.truncate(at as usize),
    }
    std::fs::write(file, bytes)?;
    Ok(at)
}

/// Reads every message by sequence and checks that none is altered. Returns the sequences whose read failed.
async fn find_missing(api: &mut Api, messages: &BTreeMap<u64, String>) -> Result<Vec<u64>> {
    let mut missing = Vec::new();
    let subject = format!("$JS.API.STREAM.MSG.GET.{STREAM}");
    for batch in Vec::from_iter(messages).chunks(READS_IN_FLIGHT) {
        let requests = batch
            .iter()
            .map(|(sequence, _)| format!(r#"{{"seq":{sequence}}}"#));
        let responses = api.request_all(&subject, requests).await?;
        for (&(sequence, stored), response) in batch.iter().zip(responses) {
            ensure!(response.status().is_none(), "sequence {sequence}: {response:?}");
            let response = response.json()?;
            if !response["error"].is_null() {
                missing.push(*sequence);
                continue;
            }
            let data = response["message"]["data"].as_str().unwrap_or_default();
            let read = BASE64.decode(data.as_bytes())?;
            ensure!(
                read == stored.as_bytes(),
                "sequence {sequence} is served with other bytes"
            );
        }
    }
    Ok(missing)
}

/// The name, size and checksum of every file.
type FileFingerprints = BTreeSet<(PathBuf, u64, u32)>;

fn fingerprint_files(dir: &Path) -> Result<FileFingerprints> {
    let describe = |file: PathBuf| {
        let size = std::fs::metadata(&file)?.len();
        let checksum = if file.ends_with("ballast") {
            0
        } else {
            crc32c::crc32c(&std::fs::read(&file)?)
        };
        Ok((file, size, checksum))
    };
    list_files(dir)?.into_iter().map(describe).collect()
}

fn check_unchanged(dir: &Path, before: &FileFingerprints) -> Result<()> {
    let after = fingerprint_files(dir)?;
    let changed: Vec<_> = before.symmetric_difference(&after).collect();
    ensure!(changed.is_empty(), "files changed: {changed:?}");
    Ok(())
}

/// Starts a broker on the damaged store, checks its behavior and classifies the outcome.
async fn classify_startup(kind: &str, dir: &Path, original: &IntactStore) -> Result<StartupOutcome> {
    let before = fingerprint_files(dir)?;
    let mut server = match start(dir) {
        Ok(server) => server,
        Err(error) => {
            let text = format!("{error:#}");
            ensure!(!text.contains("panicked"), "{text}");
            ensure!(text.contains("ended with"), "it does not end: {text}");
            ensure!(
                text.contains("damaged") || text.contains("doctor"),
                "it does not say why: {text}"
            );
            check_unchanged(dir, &before).context(text)?;
            return Ok(StartupOutcome::Refused);
        }
    };
    let log = server.await_log("Server is ready")?;
    let starts_read_only = log
        .split("Server is ready")
        .next()
        .is_some_and(|log| log.contains("read-only"));
    let mut api = Api::open(&server).await?;
    let missing = find_missing(&mut api, &original.messages).await?;
    let published = api.request(&format!("{STREAM}.new"), &[], b"new").await?;
    let ack: serde_json::Value = serde_json::from_slice(&published.payload).unwrap_or_default();
    server.signal(Signal::TERM)?;
    server.await_exit()?;
    let log = server.log();
    ensure!(!log.contains("panicked"), "{log}");
    if ack["seq"].is_u64() && ack["error"].is_null() {
        let reported = reported_as_unreadable(&log);
        ensure!(
            missing.iter().eq(&reported),
            "{missing:?} are lost, and {reported:?} are reported: {log}"
        );
        ensure!(ack["seq"] == original.messages.len() + 1, "{ack}: {log}");
        return Ok(if missing.is_empty() {
            StartupOutcome::Intact
        } else {
            StartupOutcome::Degraded
        });
    }
    ensure!(
        log.contains("read-only"),
        "it refuses to store, and does not say why: {log}"
    );
    // Damage to the files of purged log entries is found only when they are read, after a normal start has already changed the
    // store.
    let is_segment = ["log/*.sst", "blobs/*.blob", "cold/*.sst"].contains(&kind);
    if starts_read_only || !(original.is_log_purged && is_segment) {
        check_unchanged(dir, &before).context(log)?;
    }
    Ok(StartupOutcome::ReadOnly)
}

/// The sequences of the test stream that a broker's log reports as unreadable.
fn reported_as_unreadable(log: &str) -> BTreeSet<u64> {
    let lines = log
        .lines()
        .filter(|line| line.contains("messages are unreadable") && line.contains(STREAM));
    let range = |text: &str| {
        let (first, last) = text.split_once("..=")?;
        Some(first.parse::<u64>().ok()?..=last.parse().ok()?)
    };
    lines
        .flat_map(|line| line.split(['[', ']', ',', ' ']))
        .filter_map(range)
        .flatten()
        .collect()
}

/// Returns whether a line of the loss report covers `sequence` of the test stream.
fn report_line_covers(line: &str, sequence: u64) -> bool {
    let number = |label| line.split_once(label)?.1.split(' ').next()?.parse::<u64>().ok();
    let range = number(": sequences ").zip(number(" to "));
    line.starts_with(&format!("stream {STREAM} "))
        && (line.contains("all messages")
            || number("from sequence ").is_some_and(|first| first <= sequence)
            || range.is_some_and(|(first, last)| (first..=last).contains(&sequence)))
}

/// Checks that `mainstem doctor` finds the damage, and that after `--accept-loss` the broker works and lacks only the reported
/// messages.
async fn check_repair(kind: &str, dir: &Path, original: &IntactStore) -> Result<String> {
    let doctor = |arguments: &[&str]| {
        let data = store_dir(dir).join("jetstream");
        Command::new(binaries::broker()?)
            .arg("doctor")
            .arg(data)
            .args(arguments)
            .timed_output()
            .context("doctor")
    };
    let before = fingerprint_files(dir)?;
    let found = doctor(&[])?;
    ensure!(
        !found.status.success(),
        "doctor finds nothing: {}",
        String::from_utf8_lossy(&found.stdout)
    );
    check_unchanged(dir, &before).context("doctor")?;
    let accepted = doctor(&["--accept-loss"])?;
    let report = String::from_utf8_lossy(&accepted.stderr);
    if !accepted.status.success() {
        // Without a valid `FORMAT` file, the directory cannot be interpreted or repaired.
        ensure!(kind.ends_with("/FORMAT"), "loss is not accepted: {report}");
        return Ok(format!("loss is not accepted: {}", report.trim()));
    }
    let server = start(dir)?;
    let mut api = Api::open(&server).await?;
    let lost = find_missing(&mut api, &original.messages).await?;
    let count = lost.len();
    // If the log was never purged, damaged state is rebuilt from it, so no message may be lost.
    ensure!(
        count == 0 || original.is_log_purged || !kind.starts_with("state/"),
        "{count} are gone: {report}"
    );
    if api.state(STREAM).await.is_err() {
        // The stream's name may be lost too, in which case the report cannot name it.
        let is_reported =
            |line: &str| report_line_covers(line, 1) || line.contains("streams created by those entries");
        ensure!(
            report.lines().any(is_reported),
            "the stream is silently lost: {report}"
        );
        return Ok("goes on without the stream".into());
    }
    for sequence in lost {
        ensure!(
            report.lines().any(|line| report_line_covers(line, sequence)),
            "{count} are lost, and {sequence} is not reported: {report}"
        );
    }
    let next = api.publish_stored(&format!("{STREAM}.new"), "new").await?;
    ensure!(next > 0, "publishes are refused: {report}{}", server.log());
    let is_announced = report
        .lines()
        .any(|line| report_line_covers(line, next) && line.contains("reused"));
    ensure!(
        is_announced || !original.messages.contains_key(&next),
        "sequence {next} is silently reused: {report}"
    );
    Ok(format!("goes on without {count}"))
}

/// Applies each corruption to each kind of file whose name contains `part`, using a fresh copy of the store each time.
async fn check_corruptions(original: &IntactStore, part: &str, corruptions: &[Corruption]) -> Result<()> {
    let seed = std::env::var("DAMAGE_SEED").map_or(Ok(1), |seed| seed.parse())?;
    let mut random = Random::new(seed);
    let files_by_kind = largest_of_each_kind(original.dir.path())?;
    let manifests = files_by_kind
        .keys()
        .filter(|kind| kind.contains("MANIFEST"))
        .count();
    ensure!(
        files_by_kind.len() >= 8 && manifests == 3 && files_by_kind.contains_key("blobs/*.blob"),
        "kinds of files: {:?}",
        files_by_kind.keys()
    );
    let mut failures = Vec::new();
    for (kind, file) in files_by_kind.iter().filter(|(kind, _)| kind.contains(part)) {
        for corruption in corruptions {
            let damaged = tempfile::tempdir()?;
            copy(&store_dir(original.dir.path()), &store_dir(damaged.path()))?;
            let copied = damaged.path().join(file.strip_prefix(original.dir.path())?);
            let size = std::fs::metadata(&copied)?.len();
            let case = format!(
                "{corruption:?} {kind} at {} of {size}",
                corrupt(&copied, *corruption, &mut random)?
            );
            let result = async {
                anyhow::Ok(match classify_startup(kind, damaged.path(), original).await? {
                    StartupOutcome::Intact => "intact".to_owned(),
                    outcome => format!(
                        "{outcome:?}, {}",
                        check_repair(kind, damaged.path(), original).await?
                    ),
                })
            };
            match result.await {
                Ok(result) => println!("{case}: {result}"),
                Err(error) => failures.push(format!("{case}: {error:#}")),
            }
        }
    }
    ensure!(
        failures.is_empty(),
        "DAMAGE_SEED={seed}: {} failed:\n{}",
        failures.len(),
        failures.join("\n")
    );
    Ok(())
}

#[tokio::test]
async fn a_flipped_bit_is_never_served() -> Result<()> {
    check_corruptions(&build_store(false).await?, "", &[Corruption::Flip; 3]).await
}

#[tokio::test]
async fn truncated_file_is_never_treated_as_complete() -> Result<()> {
    check_corruptions(&build_store(false).await?, "", &[Corruption::Cut; 2]).await
}

#[tokio::test]
#[cfg_attr(not(can_mount), ignore = "mounting a file system needs root")]
async fn a_cleaned_store_loses_nothing_silently() -> Result<()> {
    check_corruptions(
        &build_store(true).await?,
        "",
        &[Corruption::Flip, Corruption::Cut],
    )
    .await
}

#[tokio::test]
#[cfg_attr(not(can_mount), ignore = "mounting a file system needs root")]
async fn damaged_manifest_is_not_mistaken_for_a_torn_write() -> Result<()> {
    let corruptions = [Corruption::FlipLength, Corruption::CutAtRecord].repeat(2);
    check_corruptions(&build_store(true).await?, "MANIFEST", &corruptions).await
}

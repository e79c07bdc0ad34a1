//! Tests of other storage exhaustion and errors: disk quotas, inodes, file descriptors and stale NFS handles.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use mainstem_tests::binaries;
use mainstem_tests::faultfs::ErrorInjector;
use mainstem_tests::jetstream::Api;
use mainstem_tests::mount::Mount;
use mainstem_tests::server::{Launch, Server, Signal};
use rustix::io::Errno;
use rustix::process::{Pid, Resource, Rlimit, prlimit};
use serde_json::json;

use super::{
    STORAGE_FULL_CODES, TIMEOUT, check_core_messaging, publish_until_refused, publish_until_stored,
    try_publish,
};

/// Starts a broker with 20 stored messages, then fails its writes with `EDQUOT`, which RocksDB treats as unrecoverable.
async fn start_with_exhausted_quota(errors: &ErrorInjector) -> Result<Server> {
    let launch = Launch::jetstream(&errors.write_wrapper_script()?, "")?;
    let store = launch.dir().join("store");
    let server = launch.start()?;
    let mut api = Api::open(&server).await?;
    api.stream("full", json!({})).await?;
    for n in 1..=20 {
        publish_until_stored(&mut api, n).await?;
    }
    errors.inject("wm", Errno::DQUOT, &store)?;
    // The publish in flight when the quota runs out gets no response, because its outcome is unknown.
    api.send_request("full.a", &[], b"under way").await?;
    server.await_log("rejecting new writes")?;
    ensure!(matches!(try_publish(&mut api, 21).await?, Err(code) if STORAGE_FULL_CODES.contains(&code)));
    check_core_messaging(&server).await?;
    Ok(server)
}

/// Checks that the stream holds the 20 acknowledged messages, plus at most the one in flight. Returns the last sequence.
async fn check_acknowledged(api: &mut Api) -> Result<u64> {
    let last = api.state("full").await?["last_seq"]
        .as_u64()
        .context("a number")?;
    ensure!((20..=21).contains(&last), "{last}");
    super::check_stored(api, last.min(20))
        .await
        .or_else(|error| match last {
            21 => Ok(()),
            _ => Err(error),
        })?;
    Ok(last)
}

#[tokio::test]
async fn exhausted_quota_refuses_and_recovers() -> Result<()> {
    let errors = ErrorInjector::new()?;
    let mut server = start_with_exhausted_quota(&errors).await?;
    errors.clear()?;
    server.await_log("restarting the broker")?;
    server.await_ready()?;
    let mut api = Api::open(&server).await?;
    let last = check_acknowledged(&mut api).await?;
    publish_until_stored(&mut api, last + 1).await
}

/// Payload size. [`MESSAGE_COUNT`] of these exceed the broker's in-memory cache, so the first ones must be read from disk.
const PAYLOAD_BYTES: usize = 200_000;
const MESSAGE_COUNT: usize = 300;

#[tokio::test]
async fn stale_nfs_handles_are_reopened() -> Result<()> {
    let errors = ErrorInjector::new()?;
    let mut server = Launch::jetstream(&errors.write_wrapper_script()?, "")?.start()?;
    let mut api = Api::open(&server).await?;
    api.stream("large", json!({})).await?;
    for _ in 0..MESSAGE_COUNT {
        let stored = api.put("large.a", &[], &"x".repeat(PAYLOAD_BYTES)).await?;
        ensure!(stored["error"].is_null(), "{stored}");
    }
    // Only the file with the first message goes stale. The shutdown flushes to a new file, and a failure there would abort.
    let oldest = std::fs::read_dir(server.dir().join("store/jetstream/log"))?
        .flatten()
        .map(|entry| Path::new("log").join(entry.file_name()))
        .filter(|path| path.extension().is_some_and(|extension| extension == "sst"))
        .min()
        .context("the log was not flushed")?;
    errors.inject("r", Errno::STALE, &oldest)?;
    // This request gets an error or no response.
    let first = json!({"seq": 1});
    let _ = api
        .send_request("$JS.API.STREAM.MSG.GET.large", &[], first.to_string().as_bytes())
        .await;
    server.await_log("must be reopened")?;
    errors.clear()?;
    server.await_log("restarting the broker")?;
    server.await_ready()?;
    let mut api = Api::open(&server).await?;
    let got = api.call_ok("STREAM.MSG.GET.large", &first).await?;
    ensure!(got["message"]["seq"] == 1, "{got}");
    Ok(())
}

#[tokio::test]
async fn shutdown_completes_despite_write_errors() -> Result<()> {
    let errors = ErrorInjector::new()?;
    let mut server = start_with_exhausted_quota(&errors).await?;
    server.signal(Signal::TERM)?;
    let status = server.await_exit()?;
    ensure!(status.success(), "{status}: {}", server.log());
    errors.clear()?;
    server.start_again()?;
    server.await_ready()?;
    let mut api = Api::open(&server).await?;
    let last = check_acknowledged(&mut api).await?;
    publish_until_stored(&mut api, last + 1).await
}

#[tokio::test]
#[cfg_attr(not(can_mount), ignore = "mounting a file system needs root")]
async fn inode_exhaustion_refuses_and_recovers() -> Result<()> {
    let launch = Launch::jetstream(&binaries::broker()?, "")?;
    let mount = Mount::with_options(launch.dir(), "size=700m,nr_inodes=1000")?;
    let server = launch.start()?;
    let mut api = Api::open(&server).await?;
    api.stream("full", json!({})).await?;
    for n in 1..=20 {
        publish_until_stored(&mut api, n).await?;
    }
    mount.exhaust_inodes()?;
    // Wait until writes are rejected: a publish in flight when inodes run out would block without a response.
    server.await_log("rejecting new writes")?;
    let last = publish_until_refused(&mut api, 21).await?;
    super::check_stored(&mut api, last).await?;
    check_core_messaging(&server).await?;
    mount.remove_filler_files()?;
    publish_until_stored(&mut api, last + 1).await
}

/// Sets the broker's soft limit on open files, and returns the previous limits.
fn set_open_file_limit(server: &Server, files: Option<u64>) -> Result<Rlimit> {
    let pid = Pid::from_raw(i32::try_from(server.pid())?);
    let now = rustix::process::getrlimit(Resource::Nofile);
    let new = Rlimit {
        current: files.or(now.current),
        maximum: now.maximum,
    };
    Ok(prlimit(pid, Resource::Nofile, new)?)
}

/// Enough messages to fill a log segment, so that the broker must create new files.
const MESSAGES_TO_FILL_SEGMENT: u64 = 200;

#[tokio::test]
#[cfg_attr(not(can_mount), ignore = "mounting a file system needs root")]
async fn file_descriptor_exhaustion_pauses_writes_without_a_restart() -> Result<()> {
    let launch = Launch::jetstream(&binaries::broker()?, "")?;
    let _mount = Mount::new(launch.dir(), 700)?;
    let server = launch.start()?;
    let mut api = Api::open(&server).await?;
    api.stream("full", json!({})).await?;
    publish_until_stored(&mut api, 1).await?;
    let open = std::fs::read_dir(format!("/proc/{}/fd", server.pid()))?.count() as u64;
    let before = set_open_file_limit(&server, Some(open))?;
    let publishing = async {
        for n in 2..=MESSAGES_TO_FILL_SEGMENT {
            publish_until_stored(&mut api, n).await?;
        }
        anyhow::Ok(())
    };
    let waiting = async {
        let deadline = Instant::now() + TIMEOUT;
        while !server.log().contains("rejecting new writes") {
            ensure!(Instant::now() < deadline, "it does not say that it waits");
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        set_open_file_limit(&server, before.current)?;
        anyhow::Ok(())
    };
    let result = tokio::try_join!(publishing, waiting);
    result.with_context(|| server.log())?;
    super::check_stored(&mut api, MESSAGES_TO_FILL_SEGMENT).await?;
    ensure!(
        !server.log().contains("restarting the broker"),
        "{}",
        server.log()
    );
    Ok(())
}

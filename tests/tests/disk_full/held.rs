//! Tests of other storage exhaustion and errors: disk quotas, inodes, file descriptors and stale NFS handles.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use mainstem_tests::binaries;
use mainstem_tests::faultfs::Errors;
use mainstem_tests::jetstream::Api;
use mainstem_tests::mount::Mount;
use mainstem_tests::server::{Launch, Server, Signal};
use rustix::io::Errno;
use rustix::process::{Pid, Resource, Rlimit, prlimit};
use serde_json::json;

use super::{FULL, PATIENCE, core_goes_on, put, until_refused, until_stored};

/// Starts a broker with 20 stored messages, then fails its writes with `EDQUOT`, which RocksDB treats as unrecoverable.
async fn without_quota(errors: &Errors) -> Result<Server> {
    let launch = Launch::jetstream(&errors.program()?, "")?;
    let store = launch.folder().join("store");
    let server = launch.start()?;
    let mut api = Api::open(&server).await?;
    api.stream("full", json!({})).await?;
    for n in 1..=20 {
        until_stored(&mut api, n).await?;
    }
    errors.order("wm", Errno::DQUOT, &store)?;
    // The publish in flight when the quota runs out gets no response, because its outcome is unknown.
    api.ask("full.a", &[], b"under way").await?;
    server.await_log("rejecting new writes")?;
    ensure!(matches!(put(&mut api, 21).await?, Err(code) if FULL.contains(&code)));
    core_goes_on(&server).await?;
    Ok(server)
}

/// Checks that the stream holds the 20 acknowledged messages, plus at most the one in flight. Returns the last sequence.
async fn all_are_there(api: &mut Api) -> Result<u64> {
    let last = api.state("full").await?["last_seq"]
        .as_u64()
        .context("a number")?;
    ensure!((20..=21).contains(&last), "{last}");
    super::check(api, last.min(20))
        .await
        .or_else(|error| match last {
            21 => Ok(()),
            _ => Err(error),
        })?;
    Ok(last)
}

#[tokio::test]
async fn a_quota_that_is_used_up_refuses_and_recovers() -> Result<()> {
    let errors = Errors::new()?;
    let mut server = without_quota(&errors).await?;
    errors.end()?;
    server.await_log("restarting the broker")?;
    server.await_ready()?;
    let mut api = Api::open(&server).await?;
    let last = all_are_there(&mut api).await?;
    until_stored(&mut api, last + 1).await
}

/// Payload size. [`MESSAGE_COUNT`] of these exceed the broker's in-memory cache, so the first ones must be read from disk.
const LARGE: usize = 200_000;
const MANY: usize = 600;

#[tokio::test]
async fn files_that_a_network_file_system_forgot_are_opened_again() -> Result<()> {
    let errors = Errors::new()?;
    let mut server = Launch::jetstream(&errors.program()?, "")?.start()?;
    let mut api = Api::open(&server).await?;
    api.stream("large", json!({})).await?;
    for _ in 0..MANY {
        let stored = api.put("large.a", &[], &"x".repeat(LARGE)).await?;
        ensure!(stored["error"].is_null(), "{stored}");
    }
    errors.order("r", Errno::STALE, Path::new(".sst"))?;
    // This request gets an error or no response.
    let first = json!({"seq": 1});
    let _ = api
        .ask("$JS.API.STREAM.MSG.GET.large", &[], first.to_string().as_bytes())
        .await;
    server.await_log("must be reopened")?;
    errors.end()?;
    server.await_log("restarting the broker")?;
    server.await_ready()?;
    let mut api = Api::open(&server).await?;
    let got = api.done("STREAM.MSG.GET.large", &first).await?;
    ensure!(got["message"]["seq"] == 1, "{got}");
    Ok(())
}

#[tokio::test]
async fn a_stop_ends_whatever_the_disk_does() -> Result<()> {
    let errors = Errors::new()?;
    let mut server = without_quota(&errors).await?;
    server.signal(Signal::TERM)?;
    let status = server.await_exit()?;
    ensure!(status.success(), "{status}: {}", server.log());
    errors.end()?;
    server.start_again()?;
    server.await_ready()?;
    let mut api = Api::open(&server).await?;
    let last = all_are_there(&mut api).await?;
    until_stored(&mut api, last + 1).await
}

#[tokio::test]
#[cfg_attr(not(can_mount), ignore = "mounting a file system needs root")]
async fn a_disk_that_takes_no_more_files_refuses_and_recovers() -> Result<()> {
    let launch = Launch::jetstream(&binaries::broker()?, "")?;
    let mount = Mount::with(launch.folder(), "size=700m,nr_inodes=1000")?;
    let server = launch.start()?;
    let mut api = Api::open(&server).await?;
    api.stream("full", json!({})).await?;
    for n in 1..=20 {
        until_stored(&mut api, n).await?;
    }
    mount.fill_with_files()?;
    // Wait until writes are rejected: a publish in flight when inodes run out would block without a response.
    server.await_log("rejecting new writes")?;
    let last = until_refused(&mut api, 21).await?;
    super::check(&mut api, last).await?;
    core_goes_on(&server).await?;
    mount.clear_files()?;
    until_stored(&mut api, last + 1).await
}

/// Sets the broker's soft limit on open files, and returns the previous limits.
fn limit(server: &Server, files: Option<u64>) -> Result<Rlimit> {
    let pid = Pid::from_raw(i32::try_from(server.pid())?);
    let now = rustix::process::getrlimit(Resource::Nofile);
    let new = Rlimit {
        current: files.or(now.current),
        maximum: now.maximum,
    };
    Ok(prlimit(pid, Resource::Nofile, new)?)
}

/// Enough messages to fill a log segment, so that the broker must create new files.
const SEGMENT: u64 = 200;

#[tokio::test]
#[cfg_attr(not(can_mount), ignore = "mounting a file system needs root")]
async fn without_files_to_open_it_waits_and_goes_on() -> Result<()> {
    let launch = Launch::jetstream(&binaries::broker()?, "")?;
    let _mount = Mount::new(launch.folder(), 700)?;
    let server = launch.start()?;
    let mut api = Api::open(&server).await?;
    api.stream("full", json!({})).await?;
    until_stored(&mut api, 1).await?;
    let open = std::fs::read_dir(format!("/proc/{}/fd", server.pid()))?.count() as u64;
    let before = limit(&server, Some(open))?;
    let publishing = async {
        for n in 2..=SEGMENT {
            until_stored(&mut api, n).await?;
        }
        anyhow::Ok(())
    };
    let waiting = async {
        let deadline = Instant::now() + PATIENCE;
        while !server.log().contains("rejecting new writes") {
            ensure!(Instant::now() < deadline, "it does not say that it waits");
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        limit(&server, before.current)?;
        anyhow::Ok(())
    };
    let done = tokio::try_join!(publishing, waiting);
    done.with_context(|| server.log())?;
    super::check(&mut api, SEGMENT).await?;
    ensure!(
        !server.log().contains("restarting the broker"),
        "{}",
        server.log()
    );
    Ok(())
}

//! Crashes the broker while its commits overwrite the file of a dead blob. The other crash runs write too little to recycle one.

use std::fs::{self, File};
use std::io::Read as _;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use mainstem_tests::binaries;
use mainstem_tests::faultfs::{Loss, PowerFailureSimulator};
use mainstem_tests::jetstream::Api;
use mainstem_tests::random::Random;
use mainstem_tests::server::{Launch, Server, Signal};
use rustix::io::Errno;
use serde_json::json;

use crate::crash::{DEFAULT_LOOPS, env_number, stream};

/// With a configured threshold the broker prepares no files, so each one that it overwrites holds earlier messages.
const CONFIG: &str = "data_dir: store\nstreams: {blob_threshold: 4KiB}";
const STREAM: &str = "ring";
const RETAINED_MESSAGES: u64 = 100;
/// Each of these crashes takes as long as this many of the other runs.
const LOOPS_PER_CRASH: u64 = 8;

#[derive(Clone, Copy, Debug)]
enum Fault {
    Power(Loss),
    /// An fsync fails, the broker restarts with the record still in the page cache, and then the power fails.
    FailedSync,
}

const FAULTS: [Fault; 3] = [
    Fault::Power(Loss::Some),
    Fault::FailedSync,
    Fault::Power(Loss::Everything),
];

fn payload(sequence: u64) -> String {
    format!("{sequence:09} ").repeat(5_000 + (sequence % 1_000) as usize)
}

struct Run {
    server: Server,
    disk: PowerFailureSimulator,
    /// The last sequence that was acknowledged, or that a restarted broker has served.
    last: u64,
}

async fn publish_next(api: &mut Api, last: &mut u64) -> Result<()> {
    let sequence = api.publish_stored("ring.a", payload(*last + 1)).await?;
    assert_eq!(sequence, *last + 1);
    *last = sequence;
    Ok(())
}

impl Run {
    /// Whether the newest blob starts with the preamble of a recycled file; see `storage/src/blob/record.rs`.
    fn is_overwriting(&self) -> Result<bool> {
        let files = fs::read_dir(self.server.dir().join("store/blobs"))?.flatten();
        let blobs = files
            .map(|file| file.path())
            .filter(|path| path.extension().is_some_and(|extension| extension == "blob"));
        let mut count = [1; 4];
        File::open(blobs.max().context("no blob")?)?.read_exact(&mut count)?;
        Ok(count == [0; 4])
    }

    async fn crash(&mut self, fault: Fault, random: &mut Random) -> Result<()> {
        let mut api = Api::open(&self.server).await?;
        publish_next(&mut api, &mut self.last).await?;
        while !self.is_overwriting().unwrap_or(false) {
            publish_next(&mut api, &mut self.last).await?;
        }
        let publish = async { while publish_next(&mut api, &mut self.last).await.is_ok() {} };
        let inject = async {
            tokio::time::sleep(Duration::from_millis(random.within(0..50))).await;
            match fault {
                Fault::Power(_) => self.server.signal(Signal::KILL),
                Fault::FailedSync => self.disk.fail_syncs(Errno::IO, ".blob"),
            }
        };
        tokio::join!(publish, inject).1?;
        self.server.await_exit()?;
        let loss = match fault {
            Fault::Power(loss) => loss,
            Fault::FailedSync => {
                self.disk.heal_syncs()?;
                self.disk.keep_journal()?;
                self.restart_and_check().await?;
                self.server.signal(Signal::KILL)?;
                self.server.await_exit()?;
                Loss::Everything
            }
        };
        self.disk.simulate_failure(loss, random)?;
        self.restart_and_check().await
    }

    /// Checks that the stream ends with the acknowledged messages, and at most the one that was in flight.
    async fn restart_and_check(&mut self) -> Result<()> {
        self.server.start_again()?;
        self.server.await_ready()?;
        let messages = stream::read_from(&mut Api::open(&self.server).await?, STREAM, 1).await?;
        let last = *messages.keys().last().context("the stream is empty")?;
        ensure!(
            last == self.last || last == self.last + 1,
            "{last} after {}",
            self.last
        );
        ensure!(messages.keys().copied().eq(last + 1 - RETAINED_MESSAGES..=last));
        for (sequence, text) in messages {
            ensure!(text == payload(sequence), "message {sequence} differs");
        }
        self.last = last;
        Ok(())
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn crashes_during_overwrites_lose_nothing_and_revive_nothing() -> Result<()> {
    let mut launch = Launch::serve(&binaries::broker()?, CONFIG)?;
    let disk = PowerFailureSimulator::new(&launch.dir().join("store"), launch.dir())?;
    for (name, value) in disk.environment()? {
        launch = launch.env(name, value);
    }
    let server = launch.start()?;
    let config = json!({"max_msgs": RETAINED_MESSAGES});
    Api::open(&server).await?.stream(STREAM, config).await?;
    let mut run = Run {
        server,
        disk,
        last: 0,
    };
    let mut random = Random::new(env_number("CRASH_SEED", 1)?);
    let crashes = (env_number("CRASH_LOOPS", DEFAULT_LOOPS)? / LOOPS_PER_CRASH).max(FAULTS.len() as u64);
    for (round, fault) in (0..crashes).zip(FAULTS.into_iter().cycle()) {
        let crashed = run.crash(fault, &mut random).await;
        crashed.with_context(|| format!("crash {round}, {fault:?}:\n{}", run.server.log()))?;
    }
    println!("{crashes} crashes during overwrites, {} messages", run.last);
    Ok(())
}

//! The crash loop: start the broker, apply load, crash it, restart it and verify its data.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use futures_util::future;
use mainstem_tests::binaries;
use mainstem_tests::faultfs::{Loss, PowerFailureSimulator};
use mainstem_tests::jetstream::Api;
use mainstem_tests::random::Random;
use mainstem_tests::server::{Launch, Server, Signal};

use crate::crash::bucket::Bucket;
use crate::crash::consumer::ConsumerWorkload;
use crate::crash::deletions::DeletionWorkload;
use crate::crash::findings::{Findings, RunSummary, Violation};
use crate::crash::producer::{Producer, StreamContents};
use crate::crash::weak_durability::WeakDurabilityWorkload;

/// The threshold is so low that commits go to both blobs and the WAL.
const CONFIG: &str = "data_dir: store\nstreams: {blob_threshold: 4KiB}";

/// Kind of crash to inject.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// SIGKILL only: unsynced writes survive in the page cache.
    Kill,
    /// Simulated power failure: unsynced writes can also be lost.
    Power(Loss),
}

/// A crash test run: one broker and data directory, with the workloads and their expected state.
pub struct CrashRun {
    server: Server,
    power_simulator: Option<PowerFailureSimulator>,
    random: Random,
    producers: Vec<Producer>,
    contents: StreamContents,
    bucket: Bucket,
    consumer: ConsumerWorkload,
    deletions: DeletionWorkload,
    weak_durability: WeakDurabilityWorkload,
    pub findings: Findings,
    cycles: u64,
    kills_at_start: u64,
    power_failures: u64,
    lost_bytes: u64,
    lost_dir_entries: u64,
}

impl CrashRun {
    /// Starts a broker. `with_power` enables simulated power failures, and `ignore_syncs` also makes fsync ineffective.
    pub async fn start(seed: u64, with_power: bool, ignore_syncs: bool) -> Result<CrashRun> {
        let mut launch = Launch::serve(&binaries::broker()?, CONFIG)?;
        let mut power_simulator = None;
        if with_power {
            let failing = PowerFailureSimulator::new(&launch.dir().join("store"), launch.dir())?;
            for (name, value) in failing.environment()? {
                launch = launch.env(name, value);
            }
            if ignore_syncs {
                failing.fake_syncs()?;
            }
            power_simulator = Some(failing);
        }
        let server = launch.start()?;
        let mut api = Api::open(&server).await?;
        Producer::create(&mut api).await?;
        Bucket::create(&mut api).await?;
        ConsumerWorkload::create(&mut api).await?;
        DeletionWorkload::create(&mut api).await?;
        WeakDurabilityWorkload::create(&mut api).await?;
        let findings = Findings::default();
        Ok(CrashRun {
            server,
            power_simulator,
            random: Random::new(seed),
            producers: (0..3)
                .map(|id| Producer::new(id, id == 2, findings.clone()))
                .collect(),
            contents: StreamContents::default(),
            bucket: Bucket::new(findings.clone()),
            consumer: ConsumerWorkload::new(findings.clone()),
            deletions: DeletionWorkload::new(findings.clone()),
            weak_durability: WeakDurabilityWorkload::new(findings.clone()),
            findings,
            cycles: 0,
            kills_at_start: 0,
            power_failures: 0,
            lost_bytes: 0,
            lost_dir_entries: 0,
        })
    }

    /// Runs one cycle: applies load, injects `fault` at a random time, restarts the broker and verifies its data.
    pub async fn run_cycle(&mut self, fault: Fault) -> Result<()> {
        self.cycles += 1;
        self.load_until_crash(fault).await?;
        while self.random.chance(25) {
            self.crash_during_startup(fault).await?;
        }
        self.server.start_again()?;
        self.server.await_ready()?;
        self.verify(self.cycles.is_multiple_of(10)).await
    }

    async fn load_until_crash(&mut self, fault: Fault) -> Result<()> {
        let time = Duration::from_millis(self.random.within(20..500));
        let killed = Arc::new(AtomicBool::new(false));
        let server = &self.server;
        let findings = &self.findings;
        let mut clients: Vec<future::BoxFuture<'_, Result<()>>> = Vec::new();
        for producer in &mut self.producers {
            let mut random = self.random.split();
            clients.push(Box::pin(async move {
                producer.run(&mut Api::open(server).await?, &mut random).await
            }));
        }
        for client in 0..2 {
            let bucket = self.bucket.clone();
            let mut random = self.random.split();
            clients.push(Box::pin(async move {
                bucket
                    .run(client, &mut Api::open(server).await?, &mut random)
                    .await
            }));
        }
        let consumer = &mut self.consumer;
        let mut random = self.random.split();
        clients.push(Box::pin(async move {
            consumer.run(&mut Api::open(server).await?, &mut random).await
        }));
        let deletions = &mut self.deletions;
        let mut random = self.random.split();
        clients.push(Box::pin(async move {
            deletions.run(&mut Api::open(server).await?, &mut random).await
        }));
        let weak_durability = &mut self.weak_durability;
        clients.push(Box::pin(async move {
            weak_durability.run(&mut Api::open(server).await?).await
        }));
        let watched = clients.into_iter().map(|client| {
            let killed = killed.clone();
            async move {
                let ended = client.await;
                // A client may stop only because the broker was killed.
                if !killed.load(Ordering::Acquire) {
                    findings.add(Violation::Refused, format!("a client ended early: {ended:?}"));
                }
            }
        });
        let kill = async {
            tokio::time::sleep(time).await;
            killed.store(true, Ordering::Release);
            server.signal(Signal::KILL)
        };
        let (_, end) = future::join(future::join_all(watched), kill).await;
        end?;
        self.server.await_exit()?;
        self.apply_power_loss(fault)
    }

    /// Starts the broker and kills it during or shortly after startup.
    async fn crash_during_startup(&mut self, fault: Fault) -> Result<()> {
        self.server.start_again()?;
        tokio::time::sleep(Duration::from_millis(self.random.within(0..150))).await;
        self.server.signal(Signal::KILL)?;
        self.server.await_exit()?;
        self.kills_at_start += 1;
        self.apply_power_loss(fault)
    }

    fn apply_power_loss(&mut self, fault: Fault) -> Result<()> {
        match (fault, &self.power_simulator) {
            (Fault::Power(loss), Some(power_simulator)) => {
                let lost = power_simulator
                    .simulate_failure(loss, &mut self.random)
                    .context("the power failure")?;
                self.power_failures += 1;
                self.lost_bytes += lost.bytes;
                self.lost_dir_entries += lost.directory_changes;
                Ok(())
            }
            (_, Some(power_simulator)) => power_simulator.reset_journal(),
            (_, None) => Ok(()),
        }
    }

    async fn verify(&mut self, from_start: bool) -> Result<()> {
        let mut api = Api::open(&self.server).await?;
        let mut producers: Vec<&mut Producer> = self.producers.iter_mut().collect();
        self.contents
            .check(&mut api, &mut producers, from_start)
            .await
            .context("the log")?;
        self.bucket.check(&mut api).await.context("the bucket")?;
        self.consumer
            .check_positions(&mut api)
            .await
            .context("the consumer")?;
        self.deletions.check(&mut api).await.context("the scrap")?;
        self.weak_durability
            .check(&mut api)
            .await
            .context("the async and the memory stream")
    }

    /// Runs a final full check and drains the consumer.
    pub async fn finish(mut self) -> Result<RunSummary> {
        if !self.findings.limit_reached() {
            self.verify(true).await?;
            let mut api = Api::open(&self.server).await?;
            self.consumer.drain(&mut api, self.contents.len()).await?;
            ensure!(
                self.server.dir().join("store/blobs").exists(),
                "no blob was written"
            );
        }
        Ok(RunSummary {
            kills: self.cycles + self.kills_at_start,
            kills_at_start: self.kills_at_start,
            power_failures: self.power_failures,
            lost_bytes: self.lost_bytes,
            lost_dir_entries: self.lost_dir_entries,
            published: self
                .producers
                .iter()
                .map(Producer::acknowledged_count)
                .sum::<u64>()
                + self.deletions.published,
            updates: self.bucket.acknowledged_updates(),
            acks: self.consumer.confirmed_acks(),
            deletes: self.deletions.deletes,
            purges: self.deletions.purges,
            findings: self.findings,
        })
    }
}

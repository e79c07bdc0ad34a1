//! The nemesis: injects faults into the cluster in a seeded random order.

mod failing_disks;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use mainstem_tests::bulk::{self, StoredMessage};
use mainstem_tests::faultfs::{Loss, WallClock};
use mainstem_tests::random::Random;
use mainstem_tests::server::Signal;
use tokio::time::sleep;

use crate::torture::append;
use crate::torture::damage::Damage;
use crate::torture::net::node_pairs;
use crate::torture::nodes::Nodes;
use crate::torture::rot::Rot;
use crate::torture::run_state::{RunState, Violation, login, with_timeout};
use crate::torture::timeline::FaultEvent;

/// Timeout for all nodes to work again. It is long enough that, even on a busy machine, exceeding it means the cluster is stuck.
/// The report shows the actual times.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(120);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);
/// Free space per disk during [`Fault::SmallDisks`].
pub const SMALL_DISK_FREE_BYTES: u64 = 64 << 20;
/// Free space on the leader's disk during [`Fault::FullLeader`], which is less than it needs to store messages.
const FULL_DISK_FREE_BYTES: u64 = 1 << 20;
/// Clock skew; less than the duplicate windows and timeouts that the clients rely on.
const SKEW_SECONDS: i64 = 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fault {
    KillOne,
    KillLeader,
    KillMajority,
    KillAll,
    RollingRestart,
    RemoveOne,
    ClockSkew,
    ClockAhead,
    ClockBehind,
    PauseOne,
    PauseLeader,
    PauseMajority,
    IsolateLeader,
    IsolateOne,
    Halves,
    DropToLeader,
    DropFromLeader,
    OneWay,
    SlowLinks,
    SmallDisks,
    FullLeader,
    FlipBits,
    TruncateFile,
    DeleteFile,
    RotRunning,
    RotStopped,
    FsyncLeader,
    FsyncAll,
    PowerOne,
    PowerAll,
}

pub const FAULTS: [(Fault, &str); 30] = [
    (Fault::KillOne, "kill -9 of one"),
    (Fault::KillLeader, "kill -9 of the leader"),
    (Fault::KillMajority, "kill -9 of a majority"),
    (Fault::KillAll, "kill -9 of all"),
    (Fault::RollingRestart, "rolling restart"),
    (Fault::RemoveOne, "removal of one"),
    (Fault::ClockSkew, "clock skew, then a failover"),
    (Fault::ClockAhead, "leader's clock a year ahead"),
    (Fault::ClockBehind, "leader's clock a year behind"),
    (Fault::PauseOne, "SIGSTOP of one"),
    (Fault::PauseLeader, "SIGSTOP of the leader"),
    (Fault::PauseMajority, "SIGSTOP of a majority"),
    (Fault::IsolateLeader, "leader alone"),
    (Fault::IsolateOne, "one alone"),
    (Fault::Halves, "halves"),
    (Fault::DropToLeader, "nothing to the leader"),
    (Fault::DropFromLeader, "nothing from the leader"),
    (Fault::OneWay, "one link, one way"),
    (Fault::SlowLinks, "slow links, large messages"),
    (Fault::SmallDisks, "small disks, one node down"),
    (Fault::FullLeader, "full disk of the leader"),
    (Fault::FlipBits, "flipped bytes in one"),
    (Fault::TruncateFile, "a cut file in one"),
    (Fault::DeleteFile, "a lost file in one"),
    (Fault::RotRunning, "bit rot in all, running"),
    (Fault::RotStopped, "bit rot in all, stopped"),
    (Fault::FsyncLeader, "failed fsyncs of the leader"),
    (Fault::FsyncAll, "failed fsyncs of all"),
    (Fault::PowerOne, "power loss of one"),
    (Fault::PowerAll, "power loss of all"),
];

/// The faults that need [`rot::SETTINGS`](crate::torture::rot::SETTINGS), and a run in which no node loses its data.
pub const FAILING_DISKS: [Fault; 4] = [
    Fault::FsyncAll,
    Fault::RotRunning,
    Fault::FsyncLeader,
    Fault::RotStopped,
];

impl Fault {
    fn needs_network(self) -> bool {
        (Fault::IsolateLeader..=Fault::SlowLinks).contains(&self)
    }

    /// Whether the fault targets the current leader.
    pub fn targets_leader(self) -> bool {
        use Fault::{ClockSkew, DropFromLeader, DropToLeader, IsolateLeader, KillLeader, PauseLeader};
        matches!(
            self,
            ClockSkew | KillLeader | PauseLeader | IsolateLeader | DropToLeader | DropFromLeader
        ) || matches!(
            self,
            Fault::ClockAhead | Fault::ClockBehind | Fault::FullLeader | Fault::FsyncLeader
        )
    }

    pub fn needs_small_disks(self) -> bool {
        matches!(self, Fault::SmallDisks | Fault::FullLeader)
    }

    /// Whether the fault can make a node refuse messages for lack of space.
    pub fn causes_refusals(self) -> bool {
        self.needs_small_disks() || matches!(self, Fault::FsyncLeader | Fault::FsyncAll)
    }

    /// Whether the fault corrupts a node's files.
    pub fn is_damage(self) -> bool {
        (Fault::FlipBits..=Fault::DeleteFile).contains(&self)
    }

    pub fn needs_power(self) -> bool {
        self >= Fault::FsyncLeader
    }

    pub fn name(self) -> &'static str {
        let found = FAULTS.iter().find(|(fault, _)| *fault == self);
        found.map_or("?", |(_, name)| name)
    }
}

/// Statistics for one kind of fault.
#[derive(Clone, Copy, Debug, Default)]
pub struct FaultStats {
    pub times: u64,
    /// The longest time without an acknowledgement, from injection until recovery.
    pub max_ack_gap_ms: u64,
    /// The longest time from healing until all nodes worked again.
    pub max_recovery_ms: u64,
}

pub struct Nemesis {
    pub nodes: Nodes,
    pub fault_stats: BTreeMap<Fault, FaultStats>,
    pub fault_events: Vec<FaultEvent>,
    pub lost_bytes: u64,
    pub lost_dir_entries: u64,
    pub faults: Vec<Fault>,
    /// Faults not yet injected in the current round.
    remaining: Vec<Fault>,
    /// The only node whose files may be corrupted or deleted.
    damage_target: usize,
    rot: Rot,
    /// How often fsyncs have been made to fail.
    sync_failures: usize,
    /// The last of the large messages published during the current fault, which every replica must have after recovery.
    last_bulk_message: Option<StoredMessage>,
    random: Random,
    world: Arc<RunState>,
}

impl Nemesis {
    /// Creates a nemesis that chooses from `faults`, except those that this machine does not support.
    pub fn new(nodes: Nodes, faults: &[Fault], mut random: Random, world: &Arc<RunState>) -> Nemesis {
        let is_supported = |fault: &Fault| {
            (nodes.network.is_some() || !fault.needs_network())
                && (nodes.simulates_power_failures() || !fault.needs_power())
                && (!nodes.disks.is_empty() || !fault.needs_small_disks())
        };
        Nemesis {
            faults: faults.iter().copied().filter(is_supported).collect(),
            remaining: Vec::new(),
            last_bulk_message: None,
            rot: Rot::default(),
            sync_failures: 0,
            damage_target: random.within(0..nodes.len() as u64) as usize,
            nodes,
            fault_stats: BTreeMap::new(),
            fault_events: Vec::new(),
            lost_bytes: 0,
            lost_dir_entries: 0,
            random,
            world: Arc::clone(world),
        }
    }

    /// Picks a random fault. None repeats until all have been used.
    fn next_fault(&mut self) -> Fault {
        if self.remaining.is_empty() {
            self.remaining.clone_from(&self.faults);
        }
        let chosen = self.random.within(0..self.remaining.len() as u64);
        self.remaining.swap_remove(chosen as usize)
    }

    /// Returns the first of `faults` that this nemesis can inject and has not injected yet.
    pub fn first_unused(&self, faults: &[Fault]) -> Option<Fault> {
        let is_unused = |fault: &Fault| self.faults.contains(fault) && !self.fault_stats.contains_key(fault);
        faults.iter().copied().find(is_unused)
    }

    pub async fn inject_next(&mut self) -> Result<()> {
        let fault = self.next_fault();
        self.inject_and_heal(fault).await
    }

    /// Injects a fault for a random time, heals it, and waits until all nodes work again. An error ends the run.
    pub async fn inject_and_heal(&mut self, fault: Fault) -> Result<()> {
        sleep(Duration::from_millis(self.random.within(200..2000))).await;
        let begun_ms = self.world.now_ms();
        println!("{begun_ms:>8} ms: {}", fault.name());
        self.world.take_gap_ms();
        self.inject(fault).await.with_context(|| fault.name())?;
        sleep(Duration::from_millis(self.random.within(100..5000))).await;
        while fault.name().starts_with("kill") && self.random.chance(20) {
            self.kill_during_startup().await?;
        }
        self.nodes
            .heal()
            .with_context(|| format!("after {}", fault.name()))?;
        let healed_ms = self.world.now_ms();
        let mut recovered = self.await_recovery().await;
        if recovered.is_ok() && fault.is_damage() {
            recovered = self.await_full_replication().await;
        }
        if recovered.is_ok() && fault == Fault::RemoveOne {
            recovered = self.await_replacement().await;
        }
        if recovered.is_ok() {
            recovered = self.await_bulk().await;
        }
        let recovered_ms = self.world.now_ms();
        self.fault_events.push(FaultEvent {
            fault,
            begun_ms,
            healed_ms,
            recovered_ms,
        });
        let stats = self.fault_stats.entry(fault).or_default();
        stats.times += 1;
        stats.max_ack_gap_ms = stats.max_ack_gap_ms.max(self.world.take_gap_ms());
        stats.max_recovery_ms = stats.max_recovery_ms.max(recovered_ms - healed_ms);
        if let Err(error) = recovered {
            let description = format!(
                "{} ms: {RECOVERY_TIMEOUT:?} after {}: {error:#}",
                self.world.now_ms(),
                fault.name()
            );
            self.world.findings.add(Violation::Stuck, description);
        }
        Ok(())
    }

    pub async fn inject(&mut self, fault: Fault) -> Result<()> {
        let count = self.nodes.len();
        let pick_victim = self.pick_victim(fault).await;
        let majority: Vec<usize> = (0..=count / 2)
            .map(|offset| (pick_victim + offset) % count)
            .collect();
        let all: Vec<usize> = (0..count).collect();
        match fault {
            Fault::KillOne | Fault::KillLeader => self.kill(&[pick_victim], None),
            Fault::KillMajority => self.kill(&majority, None),
            Fault::KillAll => self.kill(&all, None),
            Fault::RollingRestart => {
                for node in all {
                    self.nodes.restart((pick_victim + node) % count)?;
                    self.await_recovery().await?;
                }
                Ok(())
            }
            Fault::ClockSkew => {
                self.nodes.skew_clock(pick_victim, SKEW_SECONDS)?;
                self.nodes.skew_clock((pick_victim + 1) % count, -SKEW_SECONDS)?;
                // The next leader inherits timestamps that are ahead of its clock.
                self.await_recovery().await?;
                self.kill(&[pick_victim], None)
            }
            Fault::ClockAhead => self.step_clock(pick_victim, WallClock::YEAR).await,
            Fault::ClockBehind => self.step_clock(pick_victim, -WallClock::YEAR).await,
            Fault::RemoveOne => {
                self.nodes.remove(pick_victim)?;
                self.await_nodes(|node| node != pick_victim).await
            }
            Fault::FullLeader => {
                self.nodes.fill_disk(pick_victim, FULL_DISK_FREE_BYTES)?;
                self.await_handover(pick_victim).await
            }
            Fault::PauseOne | Fault::PauseLeader => self.nodes.signal(pick_victim, Signal::STOP),
            Fault::PauseMajority => majority
                .iter()
                .try_for_each(|node| self.nodes.signal(*node, Signal::STOP)),
            Fault::FlipBits => self.corrupt(pick_victim, Damage::Flip),
            Fault::TruncateFile => self.corrupt(pick_victim, Damage::Truncate),
            Fault::DeleteFile => self.corrupt(pick_victim, Damage::Delete),
            Fault::RotRunning => self.rot(&[]).await,
            Fault::RotStopped => self.rot(&all).await,
            Fault::FsyncLeader => self.fail_syncs(&[pick_victim]).await,
            Fault::FsyncAll => self.fail_syncs(&all).await,
            Fault::PowerOne => self.lose_power(&[pick_victim]),
            Fault::PowerAll => self.lose_power(&all),
            Fault::SlowLinks => {
                // Limit the bandwidth so that the leader needs three seconds to send the 7.5 MB message to all its followers.
                self.nodes
                    .network
                    .as_mut()
                    .context("a network")?
                    .limit_bandwidth(20 * (count - 1))?;
                self.publish_bulk(pick_victim, 1, 7_500_000).await
            }
            Fault::SmallDisks => {
                self.kill(&[pick_victim], None)?;
                self.nodes
                    .disks
                    .iter()
                    .try_for_each(|disk| disk.shrink(SMALL_DISK_FREE_BYTES))?;
                self.publish_bulk(
                    (pick_victim + 1) % count,
                    3 * (SMALL_DISK_FREE_BYTES >> 20),
                    1 << 20,
                )
                .await
            }
            _ => self.partition(fault, pick_victim, &majority),
        }
    }

    /// Steps a node's clock, and sometimes restarts the node, which then has no earlier time to compare it with.
    async fn step_clock(&mut self, node: usize, seconds: i64) -> Result<()> {
        self.nodes.skew_clock(node, seconds)?;
        if self.random.chance(30) {
            self.kill(&[node], None)?;
            self.nodes.start_again(&[node])?;
            self.nodes.await_ready(&[node])?;
        }
        self.await_recovery().await
    }

    /// Waits until another node leads in place of `full`, and publishes through all the others are acknowledged.
    async fn await_handover(&self, full: usize) -> Result<()> {
        let deadline = Instant::now() + RECOVERY_TIMEOUT;
        while !self.find_leader().await.is_ok_and(|leader| leader != full) {
            ensure!(
                Instant::now() < deadline,
                "n{full} is full and does not hand over"
            );
            self.world.sleep_before_retry().await;
        }
        self.await_nodes(|node| node != full).await
    }

    /// Waits until the empty node that replaces a removed one has all its replicas.
    pub async fn await_replacement(&self) -> Result<()> {
        let deadline = Instant::now() + RECOVERY_TIMEOUT;
        self.retry(deadline, || self.nodes.check_replica_counts()).await?;
        self.await_full_replication().await
    }

    /// Publishes large messages, which must be acknowledged while the fault lasts.
    async fn publish_bulk(&mut self, node: usize, count: u64, bytes: usize) -> Result<()> {
        let mut api = login(self.nodes.address(node)).await?;
        self.last_bulk_message = Some(bulk::store(&mut api, BULK_STREAM, count, bytes).await?);
        Ok(())
    }

    /// Waits until every replica has the messages that the fault published.
    pub async fn await_bulk(&mut self) -> Result<()> {
        let Some(last) = self.last_bulk_message.take() else {
            return Ok(());
        };
        self.await_full_replication().await?;
        for address in self.nodes.addresses("nats") {
            last.await_at(address).await?;
        }
        Ok(())
    }

    /// Picks the target node: the leader for leader faults (if one is known), a fixed node for file damage and removal, and otherwise a
    /// random node.
    async fn pick_victim(&mut self, fault: Fault) -> usize {
        let any = self.random.within(0..self.nodes.len() as u64) as usize;
        match fault {
            _ if fault.targets_leader() => self.find_leader().await.unwrap_or(any),
            // Always the same node, so that undetected corruption never reaches a majority, also of the nodes left by a removal.
            _ if fault.is_damage() || fault == Fault::RemoveOne => self.damage_target,
            _ => any,
        }
    }

    /// Returns the leader of the append workload's stream.
    pub async fn find_leader(&self) -> Result<usize> {
        for node in 0..self.nodes.len() {
            let request = async {
                let mut api = login(self.nodes.address(node)).await?;
                let subject = format!("STREAM.INFO.{}", append::STREAM);
                api.call_ok(&subject, &serde_json::Value::Null).await
            };
            let Ok(info) = with_timeout(RESPONSE_TIMEOUT, request).await else {
                continue;
            };
            let name = info["cluster"]["leader"].as_str().unwrap_or_default();
            if let Some(number) = name.strip_prefix('n').and_then(|number| number.parse().ok()) {
                return Ok(number);
            }
        }
        bail!("nobody knows who leads")
    }

    fn kill(&mut self, numbers: &[usize], loss: Option<Loss>) -> Result<()> {
        let lost = self.nodes.kill(numbers, loss, &mut self.random)?;
        self.lost_bytes += lost.bytes;
        self.lost_dir_entries += lost.directory_changes;
        Ok(())
    }

    fn corrupt(&mut self, pick_victim: usize, damage: Damage) -> Result<()> {
        if !self.nodes.killed_nodes().contains(&pick_victim) {
            self.kill(&[pick_victim], None)?;
        }
        let description = self.nodes.corrupt(pick_victim, damage, &mut self.random)?;
        println!("            n{pick_victim}: {description}");
        Ok(())
    }

    fn lose_power(&mut self, numbers: &[usize]) -> Result<()> {
        let loss = if self.nodes.fake_fsync {
            // Torn writes would be detected as corruption before a checker could report lost messages.
            Loss::Everything
        } else {
            [Loss::Everything, Loss::Some][self.random.within(0..2) as usize]
        };
        self.kill(numbers, Some(loss))
    }

    /// Starts the nodes that are down, and kills them again during or shortly after startup.
    async fn kill_during_startup(&mut self) -> Result<()> {
        let down = self.nodes.killed_nodes();
        self.nodes.start_again(&down)?;
        sleep(Duration::from_millis(self.random.within(0..300))).await;
        self.kill(&down, None)
    }

    fn partition(&mut self, fault: Fault, pick_victim: usize, majority: &[usize]) -> Result<()> {
        let peer = (pick_victim + 1) % self.nodes.len();
        let is_cut = |from: usize, to: usize| match fault {
            Fault::IsolateLeader | Fault::IsolateOne => from == pick_victim || to == pick_victim,
            Fault::Halves => majority.contains(&from) != majority.contains(&to),
            Fault::DropToLeader => to == pick_victim,
            Fault::DropFromLeader => from == pick_victim,
            _ => (from, to) == (pick_victim, peer),
        };
        let links = node_pairs(self.nodes.len()).filter(|(from, to)| is_cut(*from, *to));
        let network = self.nodes.network.as_mut().context("a network")?;
        for (from, to) in links {
            network.cut(from, to)?;
        }
        Ok(())
    }

    /// Waits until a new publish has been acknowledged through each node.
    pub async fn await_recovery(&self) -> Result<()> {
        self.await_nodes(|_| true).await
    }

    /// Waits until a new publish has been acknowledged through each node that `is_wanted` selects.
    async fn await_nodes(&self, is_wanted: impl Fn(usize) -> bool) -> Result<()> {
        let deadline = Instant::now() + RECOVERY_TIMEOUT;
        for node in (0..self.nodes.len()).filter(|node| is_wanted(*node)) {
            while let Err(error) = self.probe(node).await {
                if Instant::now() > deadline {
                    return Err(error.context(format!("n{node} does not work")));
                }
                self.world.sleep_before_retry().await;
            }
        }
        Ok(())
    }

    /// Runs `work`, and retries it once if it failed because `node` quarantined its data and restarted. Flipped bits may go
    /// undetected until they are read.
    pub async fn retry_after_quarantine<T>(
        &self,
        node: usize,
        mut work: impl AsyncFnMut() -> Result<T>,
    ) -> Result<T> {
        let before = self.nodes.quarantine_count(node);
        let outcome = work().await;
        if outcome.is_ok() || node != self.damage_target {
            return outcome;
        }
        self.await_recovery().await?;
        if self.nodes.quarantine_count(node) == before {
            return outcome;
        }
        println!("            n{node}: damage is found at the end");
        self.await_full_replication().await?;
        work().await
    }

    /// Waits until every group has all its replicas, and each replica has everything committed before this call.
    pub async fn await_full_replication(&self) -> Result<()> {
        let deadline = Instant::now() + RECOVERY_TIMEOUT;
        let committed = self.retry(deadline, || self.nodes.commit_indexes()).await?;
        self.retry(deadline, || self.nodes.check_full_replication(&committed))
            .await
    }

    /// Retries `work` until `deadline`, then returns the last error.
    async fn retry<T>(&self, deadline: Instant, work: impl Fn() -> Result<T>) -> Result<T> {
        loop {
            match work() {
                Err(_) if Instant::now() < deadline => self.world.sleep_before_retry().await,
                outcome => return outcome,
            }
        }
    }

    pub async fn probe(&self, node: usize) -> Result<()> {
        let stored = async {
            let mut api = login(self.nodes.address(node)).await?;
            api.put(&format!("{PROBE_STREAM}.{node}"), &[], "").await
        };
        let response = with_timeout(RESPONSE_TIMEOUT, stored).await?;
        ensure!(response["error"].is_null(), "{response}");
        Ok(())
    }
}

/// The stream that receives the publishes that probe a node's health.
pub const PROBE_STREAM: &str = "probe";
/// The size-limited stream that stores the large messages published during the slow-link and small-disk faults.
pub const BULK_STREAM: &str = "bulk";

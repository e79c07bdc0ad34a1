//! One torture run: starts a cluster and its workloads, injects faults, and checks the results.

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use mainstem_tests::bulk;
use mainstem_tests::random::Random;
use serde_json::json;
use tokio::sync::{Mutex, MutexGuard};
use tokio::task::JoinSet;

use crate::torture::append::{Producer, ProducerKind};
use crate::torture::batches::BatchWorkload;
use crate::torture::bucket::Bucket;
use crate::torture::consumer::ConsumerWorkload;
use crate::torture::crossings::CrossProtocolWorkload;
use crate::torture::final_check::check_streams;
use crate::torture::nemesis::{BULK_STREAM, FAILING_DISKS, Fault, Nemesis, PROBE_STREAM};
use crate::torture::nodes::{ClusterOptions, Nodes};
use crate::torture::queues::AmqpWorkload;
use crate::torture::receipts::StompWorkload;
use crate::torture::report::Report;
use crate::torture::rot;
use crate::torture::run_state::{RunState, Violation, login, with_timeout};
use crate::torture::sessions::MqttWorkload;
use crate::torture::shares::ShareWorkload;
use crate::torture::timeline::Timeline;
use crate::torture::timers::TimerWorkload;
use crate::torture::transactions::KafkaWorkload;

/// Timeout for the clients to finish. Each response has its own timeout, but a client may wait for many.
const FINISH_TIMEOUT: Duration = Duration::from_secs(120);
const START_TIMEOUT: Duration = Duration::from_secs(60);

/// Allows one cluster under load at a time, because concurrent runs would slow each other down.
pub static RUN_LOCK: Mutex<()> = Mutex::const_new(());

#[derive(Clone, Debug)]
pub struct RunPlan {
    pub seed: u64,
    pub duration: Duration,
    pub options: ClusterOptions,
    /// Once the streams exist, disks report fsyncs as successful without syncing.
    pub fake_fsync: bool,
    pub faults: Vec<Fault>,
    /// Those of `faults` that are injected after `duration` if they have not been drawn by then.
    pub required: Vec<Fault>,
}

/// Executes `plan` and returns the report. Saves the nodes' logs on failure.
pub async fn run(plan: &RunPlan) -> Result<Report> {
    let run_lock = RUN_LOCK.lock().await;
    let world = RunState::new();
    let mut random = Random::new(plan.seed);
    let has_failing_disks = plan.faults.iter().any(|fault| FAILING_DISKS.contains(fault));
    let settings = if has_failing_disks { rot::SETTINGS } else { "" };
    let nodes = Nodes::start_with(plan.options, |_| Ok(settings.to_owned()))?;
    let mut nemesis = Nemesis::new(nodes, &plan.faults, random.split(), &world);
    let mut result = run_workloads_with_faults(plan, &world, &mut nemesis, &mut random, run_lock).await;
    if has_failing_disks {
        result = nemesis.nodes.check_stores_kept().and(result);
    }
    let mut logs = None;
    let has_findings = world.findings.count() > 0 && !plan.fake_fsync;
    if result.is_err() || has_findings {
        let count = plan.options.count;
        let pid = std::process::id();
        let dir = std::env::temp_dir().join(format!("torture-{count}-{}-{pid}", plan.seed));
        nemesis.nodes.save_logs(&dir)?;
        println!("the logs of the nodes are in {}", dir.display());
        logs = Some(dir);
    }
    result.with_context(|| format!("seed {}, logs in {logs:?}", plan.seed))
}

async fn run_workloads_with_faults(
    plan: &RunPlan,
    world: &Arc<RunState>,
    nemesis: &mut Nemesis,
    random: &mut Random,
    run_lock: MutexGuard<'_, ()>,
) -> Result<Report> {
    create_streams(&nemesis.nodes).await.context("no cluster")?;
    if plan.fake_fsync {
        nemesis.nodes.enable_fake_fsync()?;
    }
    let addresses = |front| nemesis.nodes.addresses(front);
    let sessions = MqttWorkload::begin(
        addresses("mqtt").into(),
        world,
        plan.faults.iter().any(|fault| fault.causes_refusals()),
    )
    .await
    .context("no sessions of MQTT")?;
    let queues = AmqpWorkload::begin(addresses("amqp").into(), world)
        .await
        .context("no queues of AMQP")?;
    // With fake fsyncs, these workloads would wait minutes for lost data.
    let real_fsync = !plan.fake_fsync;
    let transactions = real_fsync
        .then(|| KafkaWorkload::begin(&addresses("kafka")))
        .transpose()?;
    let shares = real_fsync
        .then(|| ShareWorkload::begin(&addresses("kafka")))
        .transpose()?;
    let receipts = real_fsync
        .then(|| StompWorkload::begin(addresses("stomp"), world))
        .transpose()?;
    let crossings = real_fsync
        .then(|| CrossProtocolWorkload::begin(&nemesis.nodes, world))
        .transpose()?;
    let batches = real_fsync.then(|| BatchWorkload::begin(&nemesis.nodes, world));
    let mut timers = real_fsync.then(|| TimerWorkload::begin(addresses("nats"), world));
    let mut clients = Clients::start(nemesis, world, random);
    clients.spawn_all(sessions.clients(random));
    clients.spawn_all(queues.clients(random));
    let begun = Instant::now();
    while !world.findings.at_limit() && !world.is_stuck() {
        if begun.elapsed() < plan.duration {
            nemesis.inject_next().await?;
        } else if let Some(fault) = nemesis.first_unused(&plan.required) {
            nemesis.inject_and_heal(fault).await?;
        } else {
            break;
        }
        if let Some(crossings) = &crossings {
            crossings.check_progress().await;
        }
        if let Some(timers) = &mut timers {
            timers.check_short().await;
        }
    }
    world.end();
    let end_ms = world.now_ms();
    // With fake fsyncs, release the lock early, so that waiting for lost data does not block other runs.
    let _run_lock = real_fsync.then_some(run_lock);
    let producers = clients.await_finish(world).await?;
    nemesis.await_recovery().await.context("at the end")?;
    let transactions = transactions.map_or(Ok(0), |client| client.check(&world.findings))?;
    let share_accepts = shares.map_or(Ok(0), |client| client.check(&world.findings))?;
    let checked = check_streams(
        nemesis,
        &producers,
        &clients.bucket,
        &clients.consumer_workload,
        world,
    )
    .await;
    checked.context("what is left can not be read")?;
    if let Some(batches) = batches {
        batches.check(nemesis, &world.findings).await?;
    }
    let timers = match timers {
        Some(timers) => timers.finish().await?,
        None => 0,
    };
    // These checks wait minutes for lost messages, and a run with fake fsyncs only has to detect one loss.
    if real_fsync || world.findings.count_of(Violation::Lost) == 0 {
        sessions.check().await;
        queues.check().await;
    }
    let (crossings, timeline_rows) = crossings
        .map(CrossProtocolWorkload::finish)
        .transpose()?
        .unwrap_or_default();
    let updates = clients.bucket.history().acknowledged;
    let (acks, redelivered) = clients.consumer_workload.counts();
    Ok(Report {
        seed: plan.seed,
        nodes: nemesis.nodes.len(),
        duration: begun.elapsed(),
        fault_stats: nemesis.fault_stats.clone(),
        lost_bytes: nemesis.lost_bytes,
        lost_dir_entries: nemesis.lost_dir_entries,
        published: producers
            .iter()
            .flat_map(Producer::acknowledged_sequences)
            .count() as u64,
        refused: producers.iter().map(|producer| producer.refused).sum(),
        key_updates: updates,
        mqtt_messages: sessions.acknowledged_count(),
        amqp_messages: queues.confirmed_count(),
        stomp_messages: receipts.map_or(Ok(0), StompWorkload::check)?,
        transactions,
        share_accepts,
        cross_protocol_messages: crossings,
        timers,
        acks,
        redelivered,
        findings: world.findings.clone(),
        timeline: Timeline {
            end_ms,
            fault_events: nemesis.fault_events.clone(),
            client_rows: timeline_rows,
        },
    })
}

/// Creates the run's streams, retrying until the cluster is ready.
pub async fn create_streams(nodes: &Nodes) -> Result<()> {
    let deadline = Instant::now() + START_TIMEOUT;
    let replicas = nodes.len().min(5);
    loop {
        let created = async {
            let mut api = login(nodes.address(0)).await?;
            api.stream(PROBE_STREAM, json!({"num_replicas": replicas}))
                .await?;
            api.stream(BULK_STREAM, bulk::config(replicas, 4)).await?;
            Producer::create_stream(&mut api, replicas).await?;
            Bucket::create(&mut api, replicas).await?;
            BatchWorkload::create(&mut api, replicas).await?;
            TimerWorkload::create(&mut api, replicas).await?;
            crate::torture::sources::create(&mut api, replicas).await?;
            ConsumerWorkload::create(&mut api, replicas).await
        };
        match with_timeout(START_TIMEOUT, created).await {
            Ok(()) => return Ok(()),
            Err(error) if Instant::now() > deadline => return Err(error),
            Err(_) => tokio::time::sleep(Duration::from_millis(100)).await,
        }
    }
}

struct Clients {
    producers: JoinSet<Producer>,
    /// Tasks of all clients except the producers. Each yields its client's name and number of responses.
    others: JoinSet<(String, u64)>,
    bucket: Bucket,
    consumer_workload: ConsumerWorkload,
}

impl Clients {
    fn start(nemesis: &Nemesis, world: &Arc<RunState>, random: &mut Random) -> Clients {
        let mut clients = Clients {
            producers: JoinSet::new(),
            others: JoinSet::new(),
            bucket: Bucket::new(world),
            consumer_workload: ConsumerWorkload::new(world),
        };
        let nodes = 0..nemesis.nodes.len();
        let addresses: Arc<[_]> = nodes.map(|node| nemesis.nodes.address(node)).collect();
        for (node, address) in addresses.iter().copied().enumerate() {
            for (id, kind) in (0..).zip([
                ProducerKind::Windowed,
                ProducerKind::Retrying,
                ProducerKind::Pulse,
            ]) {
                let producer = Producer::new(3 * node as u64 + id, kind);
                let nodes = Arc::clone(&addresses);
                let world = Arc::clone(world);
                clients
                    .producers
                    .spawn(producer.run(node, nodes, world, random.split()));
            }
            let others = &mut clients.others;
            for client in 0..2 {
                let name = format!("n{node}.{client}");
                let kv_client = clients.bucket.clone();
                let kv_client = kv_client.run(name.clone(), address, random.split());
                others.spawn(async move { (format!("the bucket's {name}"), kv_client.await) });
            }
            let consumer = clients.consumer_workload.clone().run(address, random.split());
            others.spawn(async move { (format!("the consumer at n{node}"), consumer.await) });
            let publisher = clients
                .consumer_workload
                .clone()
                .run_publisher(address, random.split());
            others.spawn(async move { (format!("the publisher at n{node}"), publisher.await) });
        }
        clients
    }

    fn spawn_all(&mut self, clients: Vec<(String, impl Future<Output = u64> + Send + 'static)>) {
        for (name, client) in clients {
            self.others.spawn(async move { (name, client.await) });
        }
    }

    /// Waits for all clients to finish, and returns the producers.
    async fn await_finish(&mut self, world: &RunState) -> Result<Vec<Producer>> {
        let all = async {
            let mut producers = Vec::new();
            let mut others = Vec::new();
            while let Some(producer) = self.producers.join_next().await {
                producers.push(producer?);
            }
            while let Some(ended) = self.others.join_next().await {
                others.push(ended?);
            }
            Ok((producers, others))
        };
        let (producers, mut response_counts) = with_timeout(FINISH_TIMEOUT, all)
            .await
            .context("a client does not end")?;
        // Skip the `Pulse` producers: with their short response timeout, they may get no response at all on a slow machine.
        let waiting = producers
            .iter()
            .filter(|producer| producer.kind != ProducerKind::Pulse);
        response_counts.extend(waiting.map(|producer| {
            let count = producer.acknowledged_sequences().count() as u64;
            (format!("producer {}", producer.id), count)
        }));
        // A client that never got a response has checked nothing.
        for (name, count) in response_counts {
            let describe = || format!("{name} was never answered");
            world.findings.check(count > 0, Violation::Stuck, describe);
        }
        Ok(producers)
    }
}

//! Timer workload: message TTLs, schedules and `max_age` are set throughout the run. Short timers must fire after each fault, and
//! long timers must never fire.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use mainstem_tests::jetstream::Api;
use mainstem_tests::operator::until;
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::task::JoinHandle;

use crate::torture::run_state::{RunState, Violation, login, with_timeout};

const INTERVAL: Duration = Duration::from_millis(500);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);
/// Time that a short timer has to fire in a healthy cluster.
const FIRING_TIMEOUT: Duration = Duration::from_secs(60);
/// The error code for a message that does not exist.
const NO_MESSAGE: u64 = 10037;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Term {
    Short,
    /// A timer duration that is longer than any test run, but shorter than an injected clock jump.
    Long,
}

impl Term {
    fn seconds(self) -> u64 {
        match self {
            Term::Short => 1,
            Term::Long => 7 * 24 * 3600,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Ttl,
    Schedule,
    Retention,
}

const TERMS: [Term; 2] = [Term::Short, Term::Long];
const KINDS: [Kind; 3] = [Kind::Ttl, Kind::Schedule, Kind::Retention];

fn stream_name(kind: Kind, term: Term) -> String {
    format!("{kind:?}-{term:?}")
}

/// A TTL, schedule or `max_age` timer on a message that the broker has acknowledged.
#[derive(Clone, Copy, Debug)]
struct Timer {
    kind: Kind,
    term: Term,
    /// The time at which the timer was set, in milliseconds. It also makes the timer's subjects unique.
    set_ms: u64,
    sequence: u64,
}

impl Timer {
    async fn set(api: &mut Api, kind: Kind, term: Term, set_ms: u64) -> Result<Timer> {
        let stream = stream_name(kind, term);
        let duration = format!("{}s", term.seconds());
        let schedule = format!("@every {duration}");
        let target = format!("{stream}.fired.{set_ms}");
        let headers: &[(&str, &str)] = match kind {
            Kind::Ttl => &[("Nats-TTL", &duration)],
            Kind::Schedule => &[("Nats-Schedule", &schedule), ("Nats-Schedule-Target", &target)],
            Kind::Retention => &[],
        };
        let ack = api.put(&format!("{stream}.set.{set_ms}"), headers, "x").await?;
        ensure!(ack["error"].is_null(), "{ack}");
        Ok(Timer {
            kind,
            term,
            set_ms,
            sequence: ack["seq"].as_u64().context("a sequence")?,
        })
    }

    async fn has_fired(&self, api: &mut Api) -> Result<bool> {
        let stream = stream_name(self.kind, self.term);
        if self.kind != Kind::Schedule {
            return Ok(!has_message(api, &stream, &json!({"seq": self.sequence})).await?);
        }
        let copy = json!({"last_by_subj": format!("{stream}.fired.{}", self.set_ms)});
        has_message(api, &stream, &copy).await
    }
}

async fn has_message(api: &mut Api, stream: &str, request: &Value) -> Result<bool> {
    let subject = format!("STREAM.MSG.GET.{stream}");
    let response = with_timeout(RESPONSE_TIMEOUT, api.call(&subject, request)).await?;
    let error = &response["error"];
    ensure!(error.is_null() || error["err_code"] == NO_MESSAGE, "{error}");
    Ok(error.is_null())
}

pub struct TimerWorkload {
    address: SocketAddr,
    world: Arc<RunState>,
    /// The timers that have not been checked yet.
    pending: Arc<Mutex<Vec<Timer>>>,
    publisher: JoinHandle<()>,
    fired: u64,
}

impl TimerWorkload {
    pub async fn create(api: &mut Api, replicas: usize) -> Result<()> {
        for term in TERMS {
            for kind in KINDS {
                let mut config = match kind {
                    Kind::Ttl => json!({"allow_msg_ttl": true}),
                    Kind::Schedule => json!({"allow_msg_schedules": true}),
                    Kind::Retention => json!({"max_age": term.seconds() * 1_000_000_000}),
                };
                config["num_replicas"] = replicas.into();
                api.stream(&stream_name(kind, term), config).await?;
            }
        }
        Ok(())
    }

    pub fn begin(nodes: Vec<SocketAddr>, world: &Arc<RunState>) -> Self {
        let pending = Arc::<Mutex<Vec<Timer>>>::default();
        Self {
            address: nodes[0],
            world: Arc::clone(world),
            publisher: tokio::spawn(run_publisher(nodes, Arc::clone(&pending), Arc::clone(world))),
            pending,
            fired: 0,
        }
    }

    /// Checks that the short timers set so far fire. Call this once the cluster has healed.
    pub async fn check_short(&mut self) {
        let mut timers = self.take(Term::Short);
        let count = timers.len();
        let deadline = Instant::now() + FIRING_TIMEOUT;
        while let Err(error) = self.remove_fired(&mut timers).await {
            if Instant::now() > deadline {
                let description = format!("{} ms: {error:#}", self.world.now_ms());
                self.world.findings.add(Violation::Overdue, description);
                break;
            }
            self.world.sleep_before_retry().await;
        }
        self.fired += (count - timers.len()) as u64;
    }

    /// Removes the timers that have fired. Fails if one is left.
    async fn remove_fired(&self, timers: &mut Vec<Timer>) -> Result<()> {
        let mut api = login(self.address).await?;
        while let Some(timer) = timers.last() {
            ensure!(timer.has_fired(&mut api).await?, "{timer:?} does not fire");
            if timer.kind == Kind::Schedule {
                // Ends this schedule, which would otherwise go on firing. The outcome does not affect the check.
                let subject = format!("STREAM.MSG.DELETE.{}", stream_name(timer.kind, timer.term));
                let request = json!({"seq": timer.sequence, "no_erase": true});
                with_timeout(RESPONSE_TIMEOUT, api.call(&subject, &request)).await?;
            }
            timers.pop();
        }
        Ok(())
    }

    /// Checks all remaining timers after the run has ended, and returns the number that fired when due.
    pub async fn finish(mut self) -> Result<u64> {
        (&mut self.publisher).await?;
        self.check_short().await;
        let timers = self.take(Term::Long);
        let findings = &self.world.findings;
        for kind in KINDS {
            let was_set = timers.iter().any(|timer| timer.kind == kind);
            findings.check(was_set, Violation::Stuck, || format!("no {kind:?} timer was set"));
        }
        for timer in timers {
            let read = async || Ok(Some(timer.has_fired(&mut login(self.address).await?).await?));
            let has_fired = until("a timer is readable", read).await?;
            findings.check(!has_fired, Violation::Early, || format!("{timer:?}"));
        }
        Ok(self.fired)
    }

    fn take(&self, term: Term) -> Vec<Timer> {
        let mut pending = self.pending.lock();
        pending.extract_if(.., |timer| timer.term == term).collect()
    }
}

/// Repeatedly sets a short and a long timer of each kind, through each node in turn.
async fn run_publisher(nodes: Vec<SocketAddr>, pending: Arc<Mutex<Vec<Timer>>>, world: Arc<RunState>) {
    let mut round = 0;
    while !world.is_over() {
        let set_all = async {
            let mut api = login(nodes[round % nodes.len()]).await?;
            for term in TERMS {
                for kind in KINDS {
                    let timer = Timer::set(&mut api, kind, term, world.now_ms()).await?;
                    pending.lock().push(timer);
                }
            }
            Ok(())
        };
        // Ignore failures: a timer whose publish was refused or not acknowledged is not required to fire.
        drop(with_timeout(RESPONSE_TIMEOUT, set_all).await);
        tokio::time::sleep(INTERVAL).await;
        round += 1;
    }
}

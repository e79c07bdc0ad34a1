//! The ledger of a run. In each of its destinations, an accepted message must be settled by a consumer, or leave it for a reason
//! that its user chose: a delivery limit that the consumers have really used up, a time to live or a length limit.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Instant;

/// One message in this many is poison: every worker fails it.
const POISON_INTERVAL: usize = 5;
const POISON_SUFFIX: &str = " poison";
/// Number of messages that a finding names.
const EXAMPLES: usize = 5;

/// The publishers whose messages a destination gets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Feed {
    /// Those that publish to `work.*`.
    Work,
    /// The one that publishes to a stream with a subject transform.
    Transformed,
    /// Those that send to one queue, without asking for acknowledgements.
    Unconfirmed,
}

/// How a message may leave a destination without being settled.
#[derive(Clone, Copy, Debug)]
pub enum Exit {
    Never,
    /// As a dead letter, after this many attempts.
    DeadLetter {
        attempts: u32,
    },
    /// Without a trace, after JetStream's `max_deliver`. The broker cannot tell a delivery that was lost on its way from a
    /// timeout, so one failure that a worker has seen accounts for a poison message.
    MaxDeliver {
        attempts: u32,
    },
}

#[derive(Clone, Copy, Debug)]
pub struct Destination {
    pub name: &'static str,
    pub feed: Feed,
    pub exit: Exit,
}

struct Sent {
    publisher: String,
    accepted_at: Option<Instant>,
}

/// What has happened to a message in one destination.
#[derive(Default)]
struct Fate {
    /// The deliveries that the broker may count towards the delivery limit.
    attempts: u32,
    is_settled: bool,
    dead_at: Option<Instant>,
}

struct Account {
    destination: Destination,
    /// By message number.
    fates: BTreeMap<usize, Fate>,
}

pub struct Ledger {
    begun: Instant,
    /// By message number.
    messages: Vec<Sent>,
    accounts: BTreeMap<&'static str, Account>,
    /// What clients have found by themselves, each with the number of times.
    reports: BTreeMap<String, u64>,
    is_closed: bool,
}

pub fn is_poison(body: &str) -> bool {
    body.ends_with(POISON_SUFFIX)
}

fn number_of(body: &str) -> Option<usize> {
    body.trim_end_matches(POISON_SUFFIX).parse().ok()
}

impl Account {
    fn has_ended(&self, number: usize, fate: &Fate) -> bool {
        let is_exhausted = match self.destination.exit {
            Exit::Never => false,
            Exit::DeadLetter { .. } => fate.dead_at.is_some(),
            Exit::MaxDeliver { .. } if number.is_multiple_of(POISON_INTERVAL) => fate.attempts > 0,
            Exit::MaxDeliver { attempts } => fate.attempts >= attempts,
        };
        fate.is_settled || is_exhausted
    }

    /// The dead letters whose consumers had attempts left.
    fn premature(&self) -> Vec<usize> {
        let Exit::DeadLetter { attempts } = self.destination.exit else {
            return Vec::new();
        };
        let fates = self.fates.iter();
        let premature = fates.filter(|(_, fate)| fate.dead_at.is_some() && fate.attempts < attempts);
        premature.map(|(number, _)| *number).collect()
    }
}

impl Ledger {
    pub fn new(destinations: &[Destination]) -> Self {
        let accounts = destinations.iter().map(|&destination| {
            let fates = BTreeMap::new();
            (destination.name, Account { destination, fates })
        });
        Self {
            begun: Instant::now(),
            messages: Vec::new(),
            accounts: accounts.collect(),
            reports: BTreeMap::new(),
            is_closed: false,
        }
    }

    /// Seconds since the start of the run.
    pub fn seconds(&self, time: Instant) -> f64 {
        time.duration_since(self.begun).as_secs_f64()
    }

    /// Enters a message that is about to be published, and returns its body.
    pub fn send(&mut self, publisher: &str, feed: Feed) -> String {
        let number = self.messages.len();
        self.messages.push(Sent {
            publisher: publisher.to_owned(),
            accepted_at: None,
        });
        for account in self.accounts.values_mut() {
            if account.destination.feed == feed {
                account.fates.insert(number, Fate::default());
            }
        }
        if number.is_multiple_of(POISON_INTERVAL) {
            format!("{number}{POISON_SUFFIX}")
        } else {
            number.to_string()
        }
    }

    pub fn accept(&mut self, body: &str) {
        if let Some(number) = number_of(body).filter(|_| !self.is_closed) {
            self.messages[number].accepted_at = Some(Instant::now());
        }
    }

    /// Returns the publisher of a message that was accepted before `time`.
    pub fn accepted_before(&self, body: &str, time: Instant) -> Option<&str> {
        let sent = self.messages.get(number_of(body)?)?;
        (sent.accepted_at? < time).then_some(sent.publisher.as_str())
    }

    pub fn has_accepted_since(&self, publisher: &str, time: Instant) -> bool {
        let mut latest = self.messages.iter().rev();
        latest.any(|sent| sent.publisher == publisher && sent.accepted_at > Some(time))
    }

    /// Records that a consumer is about to acknowledge a message. The acknowledgement can be lost, so it is an attempt too.
    pub fn settle(&mut self, destination: &str, body: &str) {
        self.update(destination, body, |fate| {
            fate.attempts += 1;
            fate.is_settled = true;
        });
    }

    /// Records a delivery that its consumer gives back in a way that counts.
    pub fn fail(&mut self, destination: &str, body: &str) {
        self.update(destination, body, |fate| fate.attempts += 1);
    }

    pub fn dead_letter(&mut self, destination: &str, body: &str) {
        self.update(destination, body, |fate| {
            fate.dead_at.get_or_insert_with(Instant::now);
        });
    }

    /// Counts an attempt for each message, any of which may have been on its way to a consumer that has lost its connection.
    pub fn interrupt(&mut self, destination: &str) {
        let Some(account) = self.accounts.get_mut(destination).filter(|_| !self.is_closed) else {
            return;
        };
        for fate in account.fates.values_mut() {
            fate.attempts += 1;
        }
    }

    fn update(&mut self, destination: &str, body: &str, change: impl FnOnce(&mut Fate)) {
        let account = self.accounts.get_mut(destination);
        let fate = account.and_then(|account| account.fates.get_mut(&number_of(body)?));
        match fate {
            Some(fate) => change(fate),
            None => self.report(format!("{destination} has {body:?}, which nobody sent to it")),
        }
    }

    pub fn report(&mut self, finding: String) {
        *self.reports.entry(finding).or_default() += 1;
    }

    /// Ignores further acceptances and lost connections, because the nodes are about to be killed.
    pub fn close(&mut self) {
        self.is_closed = true;
    }

    /// The accepted messages that have not ended in a destination.
    fn open(&self, account: &Account) -> Vec<usize> {
        let open = account.fates.iter().filter(|(number, fate)| {
            self.messages[**number].accepted_at.is_some() && !account.has_ended(**number, fate)
        });
        open.map(|(number, _)| *number).collect()
    }

    pub fn open_count(&self) -> usize {
        let accounts = self.accounts.values();
        accounts.map(|account| self.open(account).len()).sum()
    }

    pub fn findings(&self) -> Vec<String> {
        let reports = self.reports.iter();
        let mut findings: Vec<_> = reports
            .map(|(text, times)| format!("{text} ({times} times)"))
            .collect();
        for (name, account) in &self.accounts {
            for (what, numbers) in [
                ("lost", self.open(account)),
                ("dead-lettered with attempts left", account.premature()),
            ] {
                if !numbers.is_empty() {
                    findings.push(format!("{name}: {} {what}", numbers.len()));
                    let examples = numbers.iter().take(EXAMPLES);
                    findings.extend(examples.map(|number| self.describe(account, *number)));
                }
            }
        }
        findings
    }

    fn describe(&self, account: &Account, number: usize) -> String {
        let sent = &self.messages[number];
        let fate = &account.fates[&number];
        let mut text = format!("  {number} from {}: {} attempts", sent.publisher, fate.attempts);
        for (what, time) in [("accepted", sent.accepted_at), ("dead", fate.dead_at)] {
            if let Some(time) = time {
                text.push_str(&format!(", {what} at {:.1} s", self.seconds(time)));
            }
        }
        text
    }
}

impl fmt::Display for Ledger {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "destination     accepted   settled  dead letters      lost")?;
        for (name, account) in &self.accounts {
            let is_accepted = |number: &&usize| self.messages[**number].accepted_at.is_some();
            let accepted = account.fates.keys().filter(is_accepted).count();
            let settled = account.fates.values().filter(|fate| fate.is_settled).count();
            let dead = account.fates.values().filter_map(|fate| fate.dead_at).count();
            let lost = self.open(account).len();
            writeln!(f, "{name:<14}{accepted:>10}{settled:>10}{dead:>14}{lost:>10}")?;
        }
        Ok(())
    }
}

#[test]
fn only_a_permitted_ending_accounts_for_a_message() {
    let dead_letter = Exit::DeadLetter { attempts: 2 };
    let max_deliver = Exit::MaxDeliver { attempts: 2 };
    let lost = Some("q: 1 lost");
    let premature = Some("q: 1 dead-lettered with attempts left");
    for (exit, steps, expected) in [
        (Exit::Never, "", None),
        (Exit::Never, "accept", lost),
        (Exit::Never, "accept settle", None),
        (dead_letter, "accept fail fail", lost),
        (dead_letter, "accept fail fail dead", None),
        (dead_letter, "accept fail dead", premature),
        (max_deliver, "accept fail", lost),
        (max_deliver, "accept fail interrupt", None),
    ] {
        let feed = Feed::Work;
        let mut ledger = Ledger::new(&[Destination {
            name: "q",
            feed,
            exit,
        }]);
        // The first message is poison.
        ledger.send("p", feed);
        let body = ledger.send("p", feed);
        for step in steps.split_whitespace() {
            match step {
                "accept" => ledger.accept(&body),
                "settle" => ledger.settle("q", &body),
                "fail" => ledger.fail("q", &body),
                "dead" => ledger.dead_letter("q", &body),
                _ => ledger.interrupt("q"),
            }
        }
        let findings = ledger.findings();
        assert_eq!(
            findings.first().map(String::as_str),
            expected,
            "{exit:?}: {steps}"
        );
    }
}

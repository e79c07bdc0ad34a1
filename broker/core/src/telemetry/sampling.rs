//! Decides which messages without a trace context start a trace.

use super::{Ratio, SamplingRule, TraceSettings};
use crate::subject;

/// The only `$` subjects that stand for clients' messages rather than for an API.
const QUEUE_PREFIXES: [&[u8]; 2] = [b"$QUEUE.", b"$EXCHANGE."];

impl SamplingRule {
    fn applies_in(&self, account: &str) -> bool {
        self.account.as_ref().is_none_or(|only| only == account)
    }

    /// Whether the rule's filter matches `subject`. As in subscriptions, a leading wildcard does not match a `$` subject.
    fn matches(&self, subject: &[u8]) -> bool {
        subject.starts_with(b"$") == self.subject.starts_with('$')
            && subject::matches(subject, self.subject.as_bytes())
    }
}

impl TraceSettings {
    /// The highest ratio among the account's trace sampling rules, or 0 if it has no rules.
    pub(crate) fn highest_ratio(&self, account: &str) -> f64 {
        let rules = self.rules.iter().filter(|rule| rule.applies_in(account));
        rules.map(|rule| rule.ratio.fraction()).fold(0.0, f64::max)
    }

    /// The fraction of messages on `subject` that start a trace. Returns `unmatched` if no sampling rule matches.
    pub fn ratio(&self, account: &str, subject: &[u8], unmatched: Ratio) -> Ratio {
        let is_api =
            subject.starts_with(b"$") && !QUEUE_PREFIXES.iter().any(|prefix| subject.starts_with(prefix));
        if is_api
            || subject::is_inbox(subject)
            || subject.starts_with(b"_R_.")
            || subject.starts_with(b"_GR_.")
        {
            return Ratio::default();
        }
        let mut rules = self.rules.iter();
        let found = rules.find(|rule| rule.applies_in(account) && rule.matches(subject));
        found.map_or(unmatched, |rule| rule.ratio)
    }
}

/// Applies an account's sampling rules without matching every message against them. It picks candidate messages at the highest
/// ratio of any rule, and then keeps each candidate with the probability that yields its own rule's ratio.
#[derive(Clone, Copy)]
pub(crate) struct Sampler<'a> {
    highest_ratio: f64,
    /// The number of messages to skip before the next sampling candidate.
    gap: u32,
    /// The subject and ratio of the previous sampling candidate, which save a rule lookup if the subject repeats.
    last: Option<Candidate<'a>>,
}

#[derive(Clone, Copy)]
struct Candidate<'a> {
    subject: &'a [u8],
    ratio: f64,
}

impl<'a> Sampler<'a> {
    /// Creates an account's trace sampler. Returns `None` if no sampling rule for the account has a ratio above 0.
    pub(crate) fn new(settings: &TraceSettings, account: &str) -> Option<Self> {
        let highest_ratio = settings.highest_ratio(account);
        (highest_ratio > 0.0).then(|| Self {
            highest_ratio,
            gap: draw_gap(highest_ratio),
            last: None,
        })
    }

    /// Counts a message as skipped and returns true, unless the message is the next sampling candidate.
    #[inline]
    pub(crate) fn skips(&mut self) -> bool {
        if self.gap == 0 {
            return false;
        }
        self.gap -= 1;
        true
    }

    /// Whether a message starts a trace. `ratio` looks up the rule for its subject.
    pub(crate) fn chooses(&mut self, subject: &'a [u8], ratio: impl FnOnce() -> Ratio) -> bool {
        if self.skips() {
            return false;
        }
        self.gap = draw_gap(self.highest_ratio);
        let ratio = match self.last {
            Some(last) if last.subject == subject => last.ratio,
            _ => ratio().fraction(),
        };
        self.last = Some(Candidate { subject, ratio });
        ratio > 0.0 && rand::random::<f64>() * self.highest_ratio < ratio
    }
}

/// Draws the number of messages to skip, from the geometric distribution with success probability `ratio`.
fn draw_gap(ratio: f64) -> u32 {
    if ratio >= 1.0 {
        return 0;
    }
    (rand::random::<f64>().ln() / (-ratio).ln_1p()) as u32
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_subject_is_sampled_at_its_own_ratio_however_long_a_sampler_lives() {
        let rule = |subject: &str, ratio| SamplingRule {
            account: None,
            subject: subject.to_owned(),
            ratio: Ratio::new(ratio).unwrap(),
        };
        let settings = TraceSettings {
            rules: vec![rule("a", 0.2), rule("b", 0.05)],
            ..TraceSettings::default()
        };
        for lifetime in [1, 1000] {
            let mut chosen = [0; 3];
            for _ in 0..40_000 / lifetime {
                let mut sampler = Sampler::new(&settings, "A").unwrap();
                for (index, subject) in [b"a", b"b", b"c"]
                    .into_iter()
                    .enumerate()
                    .cycle()
                    .take(3 * lifetime)
                {
                    let ratio = || settings.ratio("A", subject, Ratio::default());
                    chosen[index] += u32::from(sampler.chooses(subject, ratio));
                }
            }
            // The ranges allow nine standard deviations around the expected counts.
            assert!(matches!(chosen, [7280..8720, 1600..2400, 0]), "{chosen:?}");
        }
    }

    #[test]
    fn the_first_rule_decides_and_apis_and_inboxes_never_match() {
        let rule = |account: Option<&str>, subject: &str, ratio| SamplingRule {
            account: account.map(str::to_owned),
            subject: subject.to_owned(),
            ratio,
        };
        let settings = TraceSettings {
            rules: vec![
                rule(Some("A"), "quiet.*", Ratio::default()),
                rule(None, ">", Ratio::ALWAYS),
                rule(None, "$QUEUE.jobs", Ratio::ALWAYS),
                rule(None, "$JS.>", Ratio::ALWAYS),
            ],
            ..TraceSettings::default()
        };
        let is_sampled = |account, subject: &str| {
            settings
                .ratio(account, subject.as_bytes(), Ratio::default())
                .draw()
        };
        assert!(is_sampled("B", "quiet.x") && is_sampled("A", "loud") && is_sampled("A", "$QUEUE.jobs"));
        for subject in [
            "quiet.x",
            "$QUEUE.other",
            "$JS.API.INFO",
            "$KV.a.b",
            "_INBOX.x",
            "_R_.x",
        ] {
            assert!(!is_sampled("A", subject), "{subject}");
        }
    }
}

//! Generates valid resource files. They draw on few names, so that successive revisions create, update and prune every kind.

use std::collections::BTreeSet;

use mainstem_tests::random::Random;
use serde_json::{Value, json};

const NAMES: [&str; 2] = ["a", "b"];
/// A topic cannot have the name of a stream.
const TOPIC_NAMES: [&str; 2] = ["c", "d"];
const PASSWORD_HASH: &str = "$2a$04$abcdefghijklmnopqrstuuLRw3uD/Sse6gDDJrla7qCI.S4l9rPAO";

/// A stream, bucket, queue or topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Destination {
    pub(super) account: &'static str,
    pub(super) kind: &'static str,
    pub(super) name: &'static str,
}

#[derive(Default)]
pub(super) struct Revision {
    pub(super) yaml: String,
    /// The declared destinations whose limits leave room for all messages of the test.
    pub(super) lossless: BTreeSet<Destination>,
}

impl Revision {
    /// `partitions` must not be lower than in an earlier revision.
    pub(super) fn generate(random: &mut Random, partitions: u64) -> Self {
        let mut revision = Self::default();
        for account in ["$G", "shop"] {
            let mut document = Document {
                random,
                account,
                lists: json!({"account": account}),
                lossless: &mut revision.lossless,
            };
            if account == "$G" {
                // Declaring a resource that exists already does not make it the set's.
                document.maybe_add("queues", json!({"name": "manual"}), &json!({}));
            } else if !document.maybe_add(
                "accounts",
                json!({"name": account}),
                &json!({"max_connections": [50, 60]}),
            ) {
                continue;
            }
            for name in NAMES {
                document.add_access(name);
                document.add_streams(name);
                document.add_queues(name);
            }
            for name in TOPIC_NAMES {
                document.add_topics(name, partitions);
            }
            revision.yaml.extend(["---\n", &document.lists.to_string(), "\n"]);
        }
        revision
    }
}

struct Document<'a> {
    random: &'a mut Random,
    account: &'static str,
    lists: Value,
    lossless: &'a mut BTreeSet<Destination>,
}

impl Document<'_> {
    /// Declares `resource` in most revisions, and returns whether it did. Each key of `choices` is omitted or gets one of its values.
    fn maybe_add(&mut self, list: &str, mut resource: Value, choices: &Value) -> bool {
        if self.random.chance(25) {
            return false;
        }
        for (key, values) in choices.as_object().expect("choices by key") {
            let values = values.as_array().expect("a list of choices");
            let index =
                usize::try_from(self.random.within(0..values.len() as u64 + 1)).expect("a small index");
            if let Some(value) = values.get(index) {
                resource[key] = value.clone();
            }
        }
        match &mut self.lists[list] {
            Value::Array(resources) => resources.push(resource),
            missing => *missing = json!([resource]),
        }
        true
    }

    fn mark_lossless(&mut self, kind: &'static str, name: &'static str) {
        self.lossless.insert(Destination {
            account: self.account,
            kind,
            name,
        });
    }

    fn add_access(&mut self, name: &str) {
        let mut choices =
            json!({"admin_role": ["viewer", "operator"], "permissions": [{"publish": {"allow": ["x.>"]}}]});
        if self.maybe_add("roles", json!({"name": name}), &choices) {
            choices["roles"] = json!([[name]]);
        }
        let user = format!("{name}-of-{}", self.account.trim_start_matches('$'));
        if self.maybe_add(
            "users",
            json!({"name": user, "password_hash": PASSWORD_HASH}),
            &choices,
        ) {
            let quota = json!({"scope": "user", "user": user, "messages_per_second": 100});
            self.maybe_add("quotas", quota, &json!({"bytes_per_second": ["1MiB", "2MiB"]}));
        }
    }

    fn add_streams(&mut self, name: &'static str) {
        let subject = format!("stream.{name}.>");
        let mut stream = json!({"name": name, "subjects": [subject]});
        let is_lossy = self.random.chance(20);
        if is_lossy {
            stream["max_messages"] = json!(1);
        }
        let choices = json!({"subjects": [[subject, format!("more.{name}")]], "max_age": ["1d", "7d"], "metadata": [{"team": "x"}]});
        if self.maybe_add("streams", stream, &choices) {
            let choices = json!({"ack_wait": ["5s", "1m"], "max_deliver": [3], "filter_subject": [subject]});
            self.maybe_add("consumers", json!({"stream": name, "name": "reader"}), &choices);
            if !is_lossy {
                self.mark_lossless("stream", name);
            }
        }
        if self.maybe_add(
            "buckets",
            json!({"name": name}),
            &json!({"history": [2, 5], "ttl": ["1d"]}),
        ) {
            self.mark_lossless("bucket", name);
        }
    }

    fn add_queues(&mut self, name: &'static str) {
        let has_exchange = self.maybe_add("exchanges", json!({"name": name, "type": "topic"}), &json!({}));
        let policy =
            json!({"name": name, "pattern": format!("^{name}$"), "definition": {"max-length": 100_000}});
        self.maybe_add(
            "policies",
            policy,
            &json!({"priority": [1], "definition": [{"message-ttl": 86_400_000}]}),
        );
        if self.maybe_add("queues", json!({"name": name}), &json!({})) {
            self.mark_lossless("queue", name);
            let exchange = if has_exchange { name } else { "amq.topic" };
            self.maybe_add(
                "bindings",
                json!({"exchange": exchange, "queue": name, "key": "x.*"}),
                &json!({"key": ["y.#"]}),
            );
        }
    }

    fn add_topics(&mut self, name: &'static str, partitions: u64) {
        let choices = json!({"config": [
            {"retention.ms": 86_400_000},
            {"mainstem.from": format!("in.{name}.{{key}}")},
            {"mainstem.to": format!("out.{name}.{{key}}"), "retention.ms": -1},
        ]});
        if self.maybe_add(
            "topics",
            json!({"name": name, "partitions": partitions}),
            &choices,
        ) {
            self.mark_lossless("topic", name);
        }
        let schema = json!({"subject": name, "schema": {"type": "record", "name": name, "fields": []}});
        self.maybe_add("schemas", schema, &json!({"compatibility": ["FULL", "NONE"]}));
    }
}

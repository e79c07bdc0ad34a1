use std::path::Path;

use mainstem_auth::unix_now;
use mainstem_core::config::{AuthConfig, CoreLimits, OperatorConfig};
use nats_jwt::{Claims, KeyPair};
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};

use super::record::Record;
use super::*;

struct Fixture {
    operator: KeyPair,
    dir: tempfile::TempDir,
}

impl Fixture {
    fn new() -> Self {
        Self {
            operator: KeyPair::new_operator(),
            dir: tempfile::tempdir().unwrap(),
        }
    }

    /// Loads a node's resolver directory, as at startup.
    fn store(&self, name: &str) -> Store {
        let operator = Claims::new(&self.operator.public_key(), 1, nats_jwt::Operator::default());
        let config = AuthConfig {
            operator: Some(OperatorConfig {
                jwts: vec![operator.encode(&self.operator).unwrap()],
                ..OperatorConfig::default()
            }),
            ..AuthConfig::default()
        };
        let node = Node::new(CoreLimits::default());
        let access = Access::start(&config, &node.accounts, 1).unwrap();
        let config = ResolverConfig {
            dir: self.dir.path().join(name),
            ..ResolverConfig::default()
        };
        LoadedResolver::load(&node, &access, &config, &[]).unwrap().0
    }

    fn record(&self, store: &Store, key: &str, issued_at: i64, name: &str) -> Record {
        let claims = Claims {
            name: name.to_owned(),
            ..Claims::new(key, issued_at, nats_jwt::Account::default())
        };
        let jwt = claims.encode(&self.operator).unwrap();
        Record::of(store.access.users().verify_account(&jwt).unwrap(), 0)
    }
}

/// Sends `from`'s digests to `to`, and runs the resulting synchronization to completion.
fn exchange(from: &mut Store, to: &mut Store) {
    let mut ends = [(PeerSync::new(), from), (PeerSync::new(), to)];
    let mut messages = vec![sync::Outgoing {
        subject: sync::OFFER.to_owned(),
        payload: sync::digests(ends[0].1),
    }];
    while !messages.is_empty() {
        ends.reverse();
        let (sync, store) = &mut ends[0];
        let answers = messages
            .iter()
            .flat_map(|message| sync.receive(store, &message.subject, "peer", &message.payload));
        messages = answers.collect();
    }
}

fn contents(store: &Store) -> Vec<(String, i64, String)> {
    let records = store.records.iter();
    records
        .map(|(key, record)| (key.clone(), record.issued_at, record.text().to_owned()))
        .collect()
}

#[test]
fn nodes_that_missed_any_pushes_agree_on_the_latest_after_restarts() {
    for seed in 0..4 {
        let fixture = Fixture::new();
        let mut rng = rand::rngs::StdRng::seed_from_u64(seed);
        let names = ["a", "b", "c"];
        let mut stores = names.map(|name| fixture.store(name));
        let mut complete = fixture.store("complete");
        let keys = [(); 3].map(|()| KeyPair::new_account().public_key());
        for step in 1..=15 {
            let key = keys.choose(&mut rng).unwrap();
            let mut record = fixture.record(&complete, key, rng.random_range(1..3), &step.to_string());
            record.received_ms = step * 1_000;
            if !rng.random_bool(0.7) {
                record.jwt = None;
            }
            for store in [&mut stores[rng.random_range(0..3)], &mut complete] {
                let _refused_if_older = store.push(key, record.clone());
            }
        }
        let [mut a, mut b, mut c] = names.map(|name| fixture.store(name));
        for _ in 0..2 {
            exchange(&mut a, &mut b);
            exchange(&mut c, &mut b);
            exchange(&mut a, &mut c);
        }
        for (name, mut store) in names.into_iter().zip([a, b, c]) {
            assert!(store.save_adopted());
            assert_eq!(contents(&fixture.store(name)), contents(&complete), "seed {seed}");
        }
    }
}

#[test]
fn an_unwritable_directory_refuses_pushes_but_not_the_records_of_peers() {
    let fixture = Fixture::new();
    let key = KeyPair::new_account().public_key();
    let mut store = fixture.store("a");
    let record = fixture.record(&store, &key, unix_now(), "one");
    let blocked: &Path = &store.config.dir.clone();
    std::fs::write(blocked, "not a directory").unwrap();
    assert!(store.push(&key, record.clone()).is_err());
    assert!(!store.apply());
    store.adopt(&key, record);
    assert!(store.apply() && !store.save_adopted());
    assert!(store.access.users().account_jwt(&key).is_some());
    std::fs::remove_file(blocked).unwrap();
    assert!(store.save_adopted());
    assert_eq!(contents(&fixture.store("a")), contents(&store));
}

#[test]
fn the_limit_refuses_new_accounts_but_no_update_or_deletion() {
    let fixture = Fixture::new();
    let mut store = fixture.store("a");
    store.config.limit = Some(1);
    let [one, other] = [(); 2].map(|()| KeyPair::new_account().public_key());
    for (key, issued_at, is_deletion, is_stored) in [
        (&one, 1, false, true),
        (&other, 1, false, false),
        (&one, 2, false, true),
        (&one, 3, true, true),
        (&other, 1, false, true),
        (&one, 4, false, false),
    ] {
        let mut record = fixture.record(&store, key, issued_at, "");
        if is_deletion {
            record.jwt = None;
        }
        assert_eq!(store.push(key, record).is_ok(), is_stored, "{issued_at}");
    }
}

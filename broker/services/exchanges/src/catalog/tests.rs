//! Model test: a node that loads the stream late ends up with the same catalog as nodes that followed it.

use std::collections::BTreeMap;

use crate::matching::Message;
use proptest::collection::vec;
use proptest::prelude::*;
use wire_amqp::{Properties, Table};

use super::*;
use crate::row::{binding_subject_prefix, subject};
use crate::view::View;

/// A model of the stream, with one message per subject.
#[derive(Default)]
struct Stream {
    last_seq: u64,
    rows: BTreeMap<u64, (String, Vec<u8>)>,
}

impl Stream {
    fn write(&mut self, row: &Row<'_>) {
        let bytes = row.encode();
        let subject = subject(&bytes).unwrap();
        self.rows.retain(|_, (other, _)| *other != subject);
        self.last_seq += 1;
        self.rows.insert(self.last_seq, (subject, bytes));
    }

    /// Removes obsolete rows, as the leader's sweeper does.
    fn sweep(&mut self, rows: &[RowRef]) {
        for row_ref in rows {
            self.rows.remove(&row_ref.seq);
            if let Some(exchange) = row_ref.exchange() {
                let bindings = binding_subject_prefix(exchange);
                self.rows
                    .retain(|_, (subject, _)| !subject.starts_with(&bindings));
            }
        }
    }

    fn subject_of_last(&self) -> Option<&str> {
        self.rows.get(&self.last_seq).map(|(subject, _)| &**subject)
    }
}

/// A node that follows the stream.
struct Follower {
    catalog: Catalog,
    view: View,
    obsolete: Vec<(u64, Vec<RowRef>)>,
}

impl Follower {
    fn new() -> Self {
        let mut changes = Vec::new();
        let mut follower = Self {
            catalog: Catalog::new(&mut changes),
            view: View::default(),
            obsolete: Vec::new(),
        };
        changes.iter().for_each(|change| follower.view.apply(change));
        follower
    }

    fn follow(&mut self, stream: &Stream) {
        for (seq, (_, row)) in stream.rows.range(self.catalog.last_seq + 1..) {
            let mut changes = Vec::new();
            let rows = self.catalog.apply(*seq, row, &mut changes);
            self.obsolete.push((*seq, rows));
            changes.iter().for_each(|change| self.view.apply(change));
        }
        self.obsolete.retain(|(_, rows)| !rows.is_empty());
        self.catalog.last_seq = stream.last_seq;
    }

    /// The observable state, as a comparable string.
    fn observable_state(&self) -> String {
        let exchanges: Vec<_> = self.catalog.exchanges().collect();
        let bindings = self.catalog.page(None, usize::MAX);
        let routes = NAMES
            .iter()
            .flat_map(|name| KEYS.map(|key| self.route(name, key)));
        format!("{exchanges:?} {bindings:?} {:?}", routes.collect::<Vec<_>>())
    }

    fn route(&self, exchange: &str, key: &str) -> Option<Vec<String>> {
        let message = Message {
            keys: &[key.as_bytes()],
            properties: &Properties::default(),
        };
        let mut queues = Vec::new();
        let exists = self
            .view
            .route(
                exchange,
                &message,
                |queue| queues.push(queue.to_owned()),
                |_| true,
                |_| None,
            )
            .is_some();
        exists.then_some(queues)
    }
}

const NAMES: [&str; 4] = ["a", "b", "c", "amq.direct"];
const QUEUES: [&str; 3] = ["p", "q", "r"];
const KEYS: [&str; 2] = ["x", "y"];

#[derive(Clone, Debug)]
enum Action {
    Declare {
        name: usize,
        auto_delete: bool,
    },
    Delete {
        name: usize,
    },
    /// `to` indexes the queues first, then the exchanges.
    Bind {
        source: usize,
        to: usize,
        key: usize,
    },
    Unbind {
        at: prop::sample::Index,
    },
    ForgetQueue {
        queue: usize,
    },
    /// The sweeper may crash partway through.
    Sweep {
        up_to: prop::sample::Index,
        is_done: bool,
    },
    /// A new follower joins.
    Join,
}

fn action() -> impl Strategy<Value = Action> {
    let bind = (0..4_usize, 0..7_usize, 0..2_usize);
    prop_oneof![
        4 => (0..3_usize, any::<bool>()).prop_map(|(name, auto_delete)| Action::Declare { name, auto_delete }),
        1 => (0..3_usize).prop_map(|name| Action::Delete { name }),
        8 => bind.prop_map(|(source, to, key)| Action::Bind { source, to, key }),
        3 => any::<prop::sample::Index>().prop_map(|at| Action::Unbind { at }),
        1 => (0..3_usize).prop_map(|queue| Action::ForgetQueue { queue }),
        1 => any::<(prop::sample::Index, bool)>().prop_map(|(up_to, is_done)| Action::Sweep { up_to, is_done }),
        1 => Just(Action::Join),
    ]
}

/// Returns the row that an action writes, or `None` for a no-op. `is_late`: the catalog has not seen the latest row.
fn decide(catalog: &Catalog, action: &Action, is_late: bool) -> Option<Vec<u8>> {
    let remove = |row_refs: Vec<RowRef>| {
        let all = catalog.with_auto_deletes(row_refs.clone());
        let is_refused = row_refs.is_empty() || (is_late && all.len() > row_refs.len());
        (!is_refused).then(|| Row::Removal(all).encode())
    };
    match *action {
        Action::Declare { name, auto_delete } => {
            let exchange = Exchange {
                auto_delete,
                ..Exchange::new("direct", &Table::default())
            };
            let is_new = catalog.exchange(NAMES[name]).is_none();
            is_new.then(|| Row::Exchange(NAMES[name], exchange).encode())
        }
        Action::Delete { name } => {
            let number = catalog.exchange(NAMES[name])?.number;
            remove(vec![RowRef::of_exchange(seq_of(number)?)])
        }
        Action::Bind { source, to, key } => {
            let binding = BindingRow {
                source: catalog.exchange(NAMES[source])?.number,
                to: match QUEUES.get(to) {
                    Some(queue) => BindingTarget::Queue(queue),
                    None => BindingTarget::Exchange(catalog.exchange(NAMES[to - QUEUES.len()])?.number),
                },
                key: KEYS[key].as_bytes(),
                arguments: b"",
            };
            let row = Row::Binding(binding).encode();
            catalog.find(binding.source, &row).is_none().then_some(row)
        }
        Action::Unbind { at } => {
            let all = catalog.page(None, usize::MAX);
            remove((!all.is_empty()).then(|| at.get(&all).0).into_iter().collect())
        }
        Action::ForgetQueue { queue } => {
            let target = BindingTarget::Queue(QUEUES[queue]).target();
            remove(catalog.bindings_to(target).collect())
        }
        Action::Sweep { .. } | Action::Join => None,
    }
}

proptest! {
    #[test]
    fn who_comes_late_knows_the_same(actions in vec((action(), any::<bool>()), 1..60)) {
        let mut stream = Stream::default();
        let mut followers = vec![Follower::new()];
        for (action, is_followed) in &actions {
            let is_late = followers[0].catalog.last_seq < stream.last_seq;
            match action {
                Action::Sweep { up_to, is_done } => {
                    let obsolete = &mut followers[0].obsolete;
                    let rows: Vec<RowRef> = obsolete.iter().flat_map(|(_, rows)| rows.clone()).collect();
                    let some = if *is_done { rows.len() } else { up_to.index(rows.len() + 1) };
                    stream.sweep(&rows[..some]);
                    if *is_done {
                        obsolete.drain(..).for_each(|(seq, _)| drop(stream.rows.remove(&seq)));
                    }
                }
                Action::Join => followers.push(Follower::new()),
                _ => {}
            }
            if let Some(row) = decide(&followers[0].catalog, action, is_late)
                && !(is_late && subject(&row).as_deref() == stream.subject_of_last())
            {
                stream.write(&Row::decode(&row).unwrap());
            }
            // Catch up after a stale write, so that at most one row is written without knowledge of its predecessor.
            if *is_followed || is_late {
                followers.iter_mut().for_each(|follower| follower.follow(&stream));
                let knows = followers[0].observable_state();
                for follower in &followers[1..] {
                    prop_assert_eq!(&follower.observable_state(), &knows);
                }
            }
        }
        followers[0].follow(&stream);
        let mut late = Follower::new();
        late.follow(&stream);
        prop_assert_eq!(late.observable_state(), followers[0].observable_state());
        // After a full sweep, no obsolete rows remain.
        for (seq, rows) in &late.obsolete {
            stream.sweep(rows);
            stream.rows.remove(seq);
        }
        let known = late.catalog.exchange_count() + late.catalog.binding_count();
        prop_assert_eq!(stream.rows.len(), known - PREDECLARED.len());
    }
}

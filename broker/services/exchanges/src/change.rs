//! Creates and deletes exchanges and bindings. Rows are written by compare-and-set, so a duplicate request, or a retry after an
//! unknown outcome, takes effect only once.

use std::time::Duration;

use crate::matching::Target;
use mainstem_streams::error::Error;
use mainstem_streams::table::Expected;
use tokio::time::Instant;
use wire_amqp::Table;

use crate::Refusal;
use crate::catalog::{Catalog, Known};
use crate::exchange::{Destination, Exchange, is_reserved, seq_of};
use crate::owners::Owners;
use crate::row::{self, BindingRow, Place, Row, To};
use crate::rows::TABLE;
use crate::topology::{CHANGES, Topology};

/// Limit for names and binding keys: an AMQP short string.
const MAX_NAME_BYTES: usize = 255;
const MAX_ARGUMENTS_BYTES: usize = 16 << 10;
/// Limit for the total weight of an account's consistent-hash bindings. Each unit takes about 10 KiB.
const MAX_HASH_WEIGHT: usize = 20_000;
/// Maximum bindings removed by one row.
const REMOVED_TOGETHER: usize = 4_096;

/// How long a change is retried without a leader or under contention.
const PATIENCE: Duration = Duration::from_secs(10);
const PAUSE: Duration = Duration::from_millis(50);

/// The write that a change needs, according to the local catalog.
enum Step {
    /// No write is needed: the change has been in effect since this sequence.
    None(u64),
    Write(Vec<u8>, Owners),
    /// Writes the row only if nothing else was written to the stream since the decision.
    WriteAlone(Vec<u8>),
}

type Decision = Result<Step, Refusal>;

/// Each method returns once its change is committed, and every node that is routing has applied it.
impl Topology {
    /// Declares an exchange. Redeclaring an equivalent one succeeds. `user` becomes an owner of its alternate exchange.
    ///
    /// # Errors
    /// [`Refusal::Inequivalent`], [`Refusal::Reserved`], [`Refusal::Kind`], [`Refusal::TooLong`], [`Refusal::TooMany`],
    /// [`Refusal::Failed`]
    pub async fn declare(&self, name: &str, exchange: &Exchange, user: Option<&str>) -> Result<(), Refusal> {
        check_name("the exchange name", name.as_bytes())?;
        check_arguments(&exchange.arguments)?;
        exchange.parse_kind()?;
        let max = self.hub.limits().exchanges;
        let user = user.filter(|_| exchange.alternate().is_some());
        let new_owners = |catalog: &Catalog| {
            catalog.joined_by(Place::of_exchange(seq_of(catalog.exchange(name)?.number)?), user)
        };
        let has_new_owner = new_owners(&self.catalog()).is_some();
        let records_owner = has_new_owner && self.hub.streams.level_4().await?.is_some();
        self.change(1, |catalog| match catalog.exchange(name) {
            Some(known) => {
                known.exchange.check_same(name, exchange)?;
                Ok(match new_owners(catalog).filter(|_| records_owner) {
                    Some(owners) => Step::Write(Row::AlternateOwners(known.number).encode(), owners),
                    None => Step::None(seq_of(known.number).unwrap_or(0)),
                })
            }
            None if is_reserved(name) => Err(Refusal::Reserved(name.into())),
            None if catalog.exchange_count() >= max => Err(Refusal::TooMany {
                what: "exchanges",
                max,
            }),
            None => Ok(Step::Write(
                Row::Exchange(name, exchange.clone()).encode(),
                Owners::of(user),
            )),
        })
        .await
    }

    /// Deletes an exchange and its bindings. Succeeds if it does not exist.
    ///
    /// # Errors
    /// [`Refusal::InUse`] if `if_unused` is set and it has bindings; [`Refusal::Reserved`], [`Refusal::Failed`]
    pub async fn delete(&self, name: &str, if_unused: bool) -> Result<(), Refusal> {
        if is_reserved(name) {
            return Err(Refusal::Reserved(name.into()));
        }
        self.change(if if_unused { CHANGES } else { 1 }, |catalog| {
            let Some(known) = catalog.exchange(name) else {
                return Ok(Step::None(catalog.last_seq));
            };
            if if_unused && known.bindings > 0 {
                return Err(Refusal::InUse(name.into()));
            }
            let seq = seq_of(known.number).unwrap_or(0);
            Ok(removal(catalog, vec![Place::of_exchange(seq)], if_unused))
        })
        .await
    }

    /// Binds a queue or an exchange to `source`. Succeeds if the binding exists. The caller checks that the queue exists. `user`
    /// becomes an owner of the binding.
    ///
    /// # Errors
    /// [`Refusal::NoExchange`], [`Refusal::Binding`], [`Refusal::Reserved`], [`Refusal::TooLong`], [`Refusal::TooMany`],
    /// [`Refusal::Arguments`], [`Refusal::HashCollision`], [`Refusal::Failed`]
    pub async fn bind(
        &self,
        source: &str,
        destination: Destination<'_>,
        key: &[u8],
        arguments: &Table<'_>,
        user: Option<&str>,
    ) -> Result<(), Refusal> {
        let wanted = Wanted::new(source, destination, key, arguments)?;
        let max = self.hub.limits().bindings;
        self.change(1, |catalog| {
            let (known, row) = wanted.row(catalog)?;
            if let Some(place) = catalog.find(known.number, &row) {
                return Ok(match catalog.joined_by(place, user) {
                    Some(owners) => Step::Write(row, owners),
                    None => Step::None(place.seq),
                });
            }
            let kind = known.exchange.parse_kind()?;
            kind.check_binding(key, arguments)?;
            if matches!(kind, crate::matching::Kind::ConsistentHash(_))
                && self.view.load().hash_weight() >= MAX_HASH_WEIGHT
            {
                return Err(Refusal::TooMany {
                    what: "units of consistent-hash weight",
                    max: MAX_HASH_WEIGHT,
                });
            }
            if catalog.binding_count() >= max {
                return Err(Refusal::TooMany {
                    what: "bindings",
                    max,
                });
            }
            match destination {
                Destination::Queue(name) if catalog.has_clash(name) => Err(Refusal::Clash(name.into())),
                _ => Ok(Step::Write(row, Owners::of(user))),
            }
        })
        .await
    }

    /// Removes a binding if it exists, and its source if that is an auto-delete exchange with no other binding.
    ///
    /// # Errors
    /// [`Refusal::Reserved`], [`Refusal::TooLong`], [`Refusal::Arguments`], [`Refusal::Failed`]
    pub async fn unbind(
        &self,
        source: &str,
        destination: Destination<'_>,
        key: &[u8],
        arguments: &Table<'_>,
    ) -> Result<(), Refusal> {
        let wanted = Wanted::new(source, destination, key, arguments)?;
        self.remove(|catalog| {
            let (known, row) = wanted.row(catalog).ok()?;
            catalog.find(known.number, &row).map(|place| vec![place])
        })
        .await
    }

    /// Removes all bindings of a deleted queue, and the auto-delete exchanges that this leaves without bindings.
    ///
    /// # Errors
    /// [`Refusal::Failed`]
    pub async fn forget_queue(&self, queue: &str) -> Result<(), Refusal> {
        let target = Target::Queue(row::queue_number(queue));
        let next = |catalog: &Catalog| {
            let places: Vec<_> = catalog.bindings_to(target).take(REMOVED_TOGETHER).collect();
            Some(places).filter(|places| !places.is_empty())
        };
        loop {
            self.remove(next).await?;
            if next(&self.catalog()).is_none() {
                return Ok(());
            }
        }
    }

    /// Removes the bindings that `find` selects. Other changes may run concurrently, unless an exchange is auto-deleted too.
    async fn remove(&self, find: impl Fn(&Catalog) -> Option<Vec<Place>>) -> Result<(), Refusal> {
        let decide = |catalog: &Catalog| match find(catalog) {
            Some(places) => Ok(removal(catalog, places, false)),
            None => Ok(Step::None(catalog.last_seq)),
        };
        let is_alone = matches!(decide(&self.catalog()), Ok(Step::WriteAlone(_)));
        self.change(if is_alone { CHANGES } else { 1 }, decide).await
    }

    async fn change(&self, places: u32, decide: impl Fn(&Catalog) -> Decision) -> Result<(), Refusal> {
        let seq = {
            // The semaphore is never closed.
            let _places = self.changes.acquire_many(places).await;
            self.write(decide).await?
        };
        self.known_everywhere(seq).await;
        Ok(())
    }

    /// Returns the sequence from which the change is in effect.
    async fn write(&self, decide: impl Fn(&Catalog) -> Decision) -> Result<u64, Refusal> {
        let until = Instant::now() + PATIENCE;
        let mut last_of_subject = 0;
        // The error to report on timeout. Once an outcome is unknown, it stays unknown.
        let mut failed = Error::NotAvailable;
        loop {
            if tokio::time::timeout_at(until, self.refreshed()).await.is_err() {
                return Err(failed.into());
            }
            let (step, last_seq) = {
                let catalog = self.catalog();
                (decide(&catalog)?, catalog.last_seq)
            };
            let (row, headers, expected) = match step {
                Step::None(seq) => return Ok(seq),
                Step::Write(row, owners) => (row, owners.to_headers(), Expected::Row(last_of_subject)),
                Step::WriteAlone(row) => (row, Vec::new(), Expected::Table(last_seq)),
            };
            let key = row::subject(&row).ok_or(Error::BadRequest)?;
            let table = TABLE.of(&self.hub.streams, &self.account);
            let mut pause = PAUSE;
            match table.compare_and_set(&key, &headers, &row, expected).await {
                Ok(seq) => return Ok(seq),
                Err(Error::WrongLastSequence { last }) => {
                    // A concurrent write won. Decide again once this node has applied it.
                    if let Expected::Row(_) = expected {
                        last_of_subject = last;
                    }
                    self.routes(last).await;
                    pause = Duration::ZERO;
                }
                Err(Error::OutcomeUnknown) => failed = Error::OutcomeUnknown,
                Err(Error::NotAvailable | Error::StreamNotFound) => {}
                Err(_) if failed == Error::OutcomeUnknown => return Err(failed.into()),
                Err(error) => return Err(error.into()),
            }
            if Instant::now() >= until {
                return Err(failed.into());
            }
            tokio::time::sleep(pause).await;
        }
    }
}

/// The step that removes these rows. An auto-delete is valid only if no binding is added concurrently, so it needs an exclusive
/// write.
fn removal(catalog: &Catalog, places: Vec<Place>, is_alone: bool) -> Step {
    let count = places.len();
    let all = catalog.with_what_follows(places);
    let more_follows = all.len() > count;
    let row = Row::Removal(all).encode();
    match is_alone || more_follows {
        true => Step::WriteAlone(row),
        false => Step::Write(row, Owners::default()),
    }
}

/// A binding as requested by a client.
struct Wanted<'a> {
    source: &'a str,
    destination: Destination<'a>,
    key: &'a [u8],
    /// Sorted by name, so that their order does not affect the binding's identity.
    arguments: Vec<u8>,
}

impl<'a> Wanted<'a> {
    fn new(
        source: &'a str,
        destination: Destination<'a>,
        key: &'a [u8],
        arguments: &Table<'_>,
    ) -> Result<Self, Refusal> {
        let (Destination::Queue(name) | Destination::Exchange(name)) = destination;
        if source.is_empty() || matches!(destination, Destination::Exchange("")) {
            return Err(Refusal::Reserved("".into()));
        }
        check_name("the destination name", name.as_bytes())?;
        check_name("the binding key", key)?;
        check_arguments(arguments.as_bytes())?;
        let mut fields = Vec::new();
        for (name, value) in arguments.iter() {
            let name = std::str::from_utf8(name.0).map_err(|_| Refusal::Arguments)?;
            fields.push((name, value));
        }
        fields.sort_by_key(|(name, _)| *name);
        let mut sorted = Vec::new();
        Table::build(&mut sorted, fields);
        Ok(Self {
            source,
            destination,
            key,
            arguments: sorted,
        })
    }

    /// Returns the source exchange and the binding's encoded row.
    fn row<'c>(&self, catalog: &'c Catalog) -> Result<(&'c Known, Vec<u8>), Refusal> {
        let find = |name: &str| {
            let known = catalog.exchange(name);
            known.ok_or_else(|| Refusal::NoExchange(name.into()))
        };
        let source = find(self.source)?;
        let binding = BindingRow {
            source: source.number,
            to: match self.destination {
                Destination::Queue(name) => To::Queue(name),
                Destination::Exchange(name) => To::Exchange(find(name)?.number),
            },
            key: self.key,
            arguments: &self.arguments,
        };
        Ok((source, Row::Binding(binding).encode()))
    }
}

fn check_name(what: &'static str, name: &[u8]) -> Result<(), Refusal> {
    check_length(what, name, MAX_NAME_BYTES)
}

fn check_arguments(arguments: &[u8]) -> Result<(), Refusal> {
    check_length("the arguments table", arguments, MAX_ARGUMENTS_BYTES)
}

fn check_length(what: &'static str, bytes: &[u8], max_bytes: usize) -> Result<(), Refusal> {
    match bytes.len() <= max_bytes {
        true => Ok(()),
        false => Err(Refusal::TooLong { what, max_bytes }),
    }
}

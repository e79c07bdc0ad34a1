//! Creates and deletes exchanges and bindings. Rows are written by compare-and-set, so a duplicate request, or a retry after an
//! unknown outcome, takes effect only once.

use std::time::Duration;

use crate::matching::Target;
use mainstem_streams::error::Error;
use mainstem_streams::table::WriteCondition;
use tokio::time::Instant;
use wire_amqp::Table;

use crate::Refusal;
use crate::catalog::{Catalog, ExchangeEntry};
use crate::exchange::{Destination, Exchange, is_reserved, seq_of};
use crate::incarnation;
use crate::owners::Owners;
use crate::row::{self, BindingRow, BindingTarget, Row, RowRef};
use crate::rows::TABLE;
use crate::topology::{MAX_CONCURRENT_CHANGES, Topology};

/// Limit for names and binding keys: an AMQP short string.
const MAX_NAME_BYTES: usize = 255;
const MAX_ARGUMENTS_BYTES: usize = 16 << 10;
/// Limit for the total weight of an account's consistent-hash bindings. Each unit of weight takes about 10 KiB of memory.
const MAX_HASH_WEIGHT: usize = 20_000;
/// Maximum bindings removed by one row.
const MAX_REMOVAL_BATCH: usize = 4_096;

/// How long a change is retried without a leader or under contention.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// The write that a change needs, according to the local catalog.
enum WritePlan {
    /// No write is needed: the change has been in effect since this sequence.
    AlreadyApplied(u64),
    Write(Vec<u8>, Owners),
    WriteBinding {
        row: Vec<u8>,
        owners: Owners,
        incarnation: Option<u64>,
    },
    /// Writes the row only if nothing else was written to the stream since the decision.
    WriteExclusive(Vec<u8>),
}

type Decision = Result<WritePlan, Refusal>;

/// Each method returns once its change is committed, and every node that is routing has applied it.
impl Topology {
    /// Declares an exchange. Redeclaring an equivalent one succeeds. `user` becomes an owner of its alternate exchange.
    ///
    /// # Errors
    /// [`Refusal::Inequivalent`], [`Refusal::Reserved`], [`Refusal::Kind`], [`Refusal::TooLong`], [`Refusal::TooMany`],
    /// [`Refusal::Failed`]
    #[crate::boxed]
    pub async fn declare(&self, name: &str, exchange: &Exchange, user: Option<&str>) -> Result<(), Refusal> {
        check_name("the exchange name", name.as_bytes())?;
        check_arguments(&exchange.arguments)?;
        exchange.parse_kind()?;
        let max = self.shared.limits().exchanges;
        let user = user.filter(|_| exchange.alternate().is_some());
        let new_owners = |catalog: &Catalog| {
            catalog.owners_after_redeclaration(
                RowRef::of_exchange(seq_of(catalog.exchange(name)?.number)?),
                user,
            )
        };
        self.change(1, |catalog| match catalog.exchange(name) {
            Some(entry) => {
                entry.exchange.check_equivalent(name, exchange)?;
                Ok(match new_owners(catalog) {
                    Some(owners) => WritePlan::Write(Row::AlternateOwners(entry.number).encode(), owners),
                    None => WritePlan::AlreadyApplied(seq_of(entry.number).unwrap_or(0)),
                })
            }
            None if is_reserved(name) => Err(Refusal::Reserved(name.into())),
            None if catalog.exchange_count() >= max => Err(Refusal::TooMany {
                what: "exchanges",
                max,
            }),
            None => Ok(WritePlan::Write(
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
    #[crate::boxed]
    pub async fn delete(&self, name: &str, if_unused: bool) -> Result<(), Refusal> {
        if is_reserved(name) {
            return Err(Refusal::Reserved(name.into()));
        }
        self.change(if if_unused { MAX_CONCURRENT_CHANGES } else { 1 }, |catalog| {
            let Some(entry) = catalog.exchange(name) else {
                return Ok(WritePlan::AlreadyApplied(catalog.last_seq));
            };
            if if_unused && entry.binding_count > 0 {
                return Err(Refusal::InUse(name.into()));
            }
            let seq = seq_of(entry.number).unwrap_or(0);
            Ok(plan_removal(catalog, vec![RowRef::of_exchange(seq)], if_unused))
        })
        .await
    }

    /// Binds a queue or an exchange to `source`. Succeeds if the binding exists. The caller checks that the queue exists. `user`
    /// becomes an owner of the binding.
    ///
    /// # Errors
    /// [`Refusal::NoExchange`], [`Refusal::Binding`], [`Refusal::Reserved`], [`Refusal::TooLong`], [`Refusal::TooMany`],
    /// [`Refusal::Arguments`], [`Refusal::HashCollision`], [`Refusal::Failed`]
    #[crate::boxed]
    pub async fn bind<'a>(
        &self,
        source: &'a str,
        destination: Destination<'a>,
        key: &[u8],
        arguments: &Table<'_>,
        user: Option<&str>,
    ) -> Result<(), Refusal> {
        let spec = BindingSpec::new(source, destination, key, arguments)?;
        let max = self.shared.limits().bindings;
        let has_format_8 = self.shared.streams.cluster().load_format_version() >= 8;
        self.change(1, |catalog| {
            let (entry, row) = spec.row(catalog)?;
            if let Some(row_ref) = catalog.find(entry.number, &row) {
                return Ok(match catalog.owners_after_redeclaration(row_ref, user) {
                    Some(owners) => WritePlan::WriteBinding {
                        row,
                        owners,
                        incarnation: catalog.incarnation(row_ref),
                    },
                    None => WritePlan::AlreadyApplied(row_ref.seq),
                });
            }
            let kind = entry.exchange.parse_kind()?;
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
                Destination::Queue(name) if catalog.has_hash_collision(name) => {
                    Err(Refusal::HashCollision(name.into()))
                }
                _ => Ok(WritePlan::WriteBinding {
                    row,
                    owners: Owners::of(user),
                    incarnation: has_format_8.then_some(catalog.last_seq + 1),
                }),
            }
        })
        .await
    }

    /// Removes a binding if it exists, and its source if that is an auto-delete exchange with no other binding.
    ///
    /// # Errors
    /// [`Refusal::Reserved`], [`Refusal::TooLong`], [`Refusal::Arguments`], [`Refusal::Failed`]
    #[crate::boxed]
    pub async fn unbind<'a>(
        &self,
        source: &'a str,
        destination: Destination<'a>,
        key: &[u8],
        arguments: &Table<'_>,
    ) -> Result<(), Refusal> {
        let spec = BindingSpec::new(source, destination, key, arguments)?;
        self.remove(|catalog| {
            let (entry, row) = spec.row(catalog).ok()?;
            catalog.find(entry.number, &row).map(|row_ref| vec![row_ref])
        })
        .await
    }

    /// The sequence of the last change that this node has applied.
    pub fn last_seq(&self) -> u64 {
        self.catalog().last_seq
    }

    /// Removes the bindings of a deleted queue, and the auto-delete exchanges that this leaves without bindings. Bindings after
    /// `last_seq` stay, because they may belong to a new queue: read it before checking that the queue is missing.
    ///
    /// # Errors
    /// [`Refusal::Failed`]
    #[crate::boxed]
    pub async fn unbind_queue(&self, queue: &str, last_seq: u64) -> Result<(), Refusal> {
        let target = Target::Queue(row::queue_number(queue));
        let next = |catalog: &Catalog| {
            let stale = catalog
                .bindings_to(target)
                .filter(|row_ref| row_ref.seq <= last_seq);
            let row_refs: Vec<_> = stale.take(MAX_REMOVAL_BATCH).collect();
            Some(row_refs).filter(|row_refs| !row_refs.is_empty())
        };
        loop {
            self.remove(next).await?;
            if next(&self.catalog()).is_none() {
                return Ok(());
            }
        }
    }

    /// Removes the bindings that `find` selects. Other changes may run concurrently, unless an exchange is auto-deleted too.
    async fn remove(&self, find: impl Fn(&Catalog) -> Option<Vec<RowRef>>) -> Result<(), Refusal> {
        let decide = |catalog: &Catalog| match find(catalog) {
            Some(row_refs) => Ok(plan_removal(catalog, row_refs, false)),
            None => Ok(WritePlan::AlreadyApplied(catalog.last_seq)),
        };
        let is_exclusive = matches!(decide(&self.catalog()), Ok(WritePlan::WriteExclusive(_)));
        self.change(if is_exclusive { MAX_CONCURRENT_CHANGES } else { 1 }, decide)
            .await
    }

    async fn change(&self, permits: u32, decide: impl Fn(&Catalog) -> Decision) -> Result<(), Refusal> {
        let seq = {
            // The semaphore is never closed.
            let _permits = self.change_permits.acquire_many(permits).await;
            self.write(decide).await?
        };
        self.wait_applied_everywhere(seq).await;
        Ok(())
    }

    /// Writes the row that `decide` returns, deciding again after each conflict. Returns the sequence from which the change is
    /// in effect.
    async fn write(&self, decide: impl Fn(&Catalog) -> Decision) -> Result<u64, Refusal> {
        let deadline = Instant::now() + CHANGE_TIMEOUT;
        let mut last_of_subject = 0;
        // The error to report on timeout. Once an outcome is unknown, it stays unknown.
        let mut failed = Error::NotAvailable;
        loop {
            if tokio::time::timeout_at(deadline, self.wait_until_current())
                .await
                .is_err()
            {
                return Err(failed.into());
            }
            let (step, last_seq) = {
                let catalog = self.catalog();
                (decide(&catalog)?, catalog.last_seq)
            };
            let (row, headers, expected) = match step {
                WritePlan::AlreadyApplied(seq) => return Ok(seq),
                WritePlan::Write(row, owners) => {
                    (row, owners.to_headers(), WriteCondition::Row(last_of_subject))
                }
                WritePlan::WriteBinding {
                    row,
                    owners,
                    incarnation,
                } => {
                    let headers = incarnation::add_to_headers(owners.to_headers(), incarnation);
                    (row, headers, WriteCondition::Row(last_of_subject))
                }
                WritePlan::WriteExclusive(row) => (row, Vec::new(), WriteCondition::Table(last_seq)),
            };
            let key = row::subject(&row).ok_or(Error::BadRequest)?;
            let table = TABLE.table(&self.shared.streams, &self.account);
            let mut delay = RETRY_DELAY;
            match table.compare_and_set(&key, &headers, &row, expected).await {
                Ok(seq) => return Ok(seq),
                Err(Error::WrongLastSequence { last }) => {
                    // A concurrent write won. Decide again once this node has applied it.
                    if let WriteCondition::Row(_) = expected {
                        last_of_subject = last;
                    }
                    self.wait_applied(last).await;
                    delay = Duration::ZERO;
                }
                Err(Error::OutcomeUnknown) => failed = Error::OutcomeUnknown,
                Err(Error::NotAvailable | Error::StreamNotFound) => {}
                Err(_) if failed == Error::OutcomeUnknown => return Err(failed.into()),
                Err(error) => return Err(error.into()),
            }
            if Instant::now() >= deadline {
                return Err(failed.into());
            }
            tokio::time::sleep(delay).await;
        }
    }
}

/// Plans the write that removes these rows. An auto-delete is valid only if no binding is added concurrently, so it needs an
/// exclusive write.
fn plan_removal(catalog: &Catalog, row_refs: Vec<RowRef>, is_exclusive: bool) -> WritePlan {
    let count = row_refs.len();
    let all = catalog.with_auto_deletes(row_refs);
    let has_auto_deletes = all.len() > count;
    let row = Row::Removal(all).encode();
    if is_exclusive || has_auto_deletes {
        WritePlan::WriteExclusive(row)
    } else {
        WritePlan::Write(row, Owners::default())
    }
}

/// A binding as requested by a client.
struct BindingSpec<'a> {
    source: &'a str,
    destination: Destination<'a>,
    key: &'a [u8],
    /// Sorted by name, so that their order does not affect the binding's identity.
    arguments: Vec<u8>,
}

impl<'a> BindingSpec<'a> {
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
    fn row<'c>(&self, catalog: &'c Catalog) -> Result<(&'c ExchangeEntry, Vec<u8>), Refusal> {
        let find = |name: &str| {
            let entry = catalog.exchange(name);
            entry.ok_or_else(|| Refusal::NoExchange(name.into()))
        };
        let source = find(self.source)?;
        let binding = BindingRow {
            source: source.number,
            to: match self.destination {
                Destination::Queue(name) => BindingTarget::Queue(name),
                Destination::Exchange(name) => BindingTarget::Exchange(find(name)?.number),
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
    if bytes.len() <= max_bytes {
        Ok(())
    } else {
        Err(Refusal::TooLong { what, max_bytes })
    }
}

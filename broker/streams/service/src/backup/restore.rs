//! Restoring an archive: its streams are staged, loaded, and published together once its checksum has matched. The
//! directory's rows are written just before that, because they define some of the streams' accounts.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures_util::future::join_all;
use mainstem_rpc::backup::Empty;
use mainstem_rpc::backup::request::Action;
use mainstem_rpc::directory::Row;
use tokio::time::Instant;

use super::directory::ArchivedDirectory;
use super::load::{RestorePermissions, StreamLoader};
use super::{Backups, Operation, retry};
use crate::Streams;
use crate::command::{Command, MoveStep};
use crate::config::StreamConfig;
use crate::error::Error;
use crate::events::Advisory;
use crate::meta::{MetaCommand, Moves, RestoreCommand, StagedStream, StreamRecord};
use crate::metadata::enforce::ROUTE_STREAMS;
use crate::types::StreamInfo;
use mainstem_streams_state::backup::{BackupError, Header, Item, Verifier};

/// A restore in progress. Dropping it before [`finish`](Restore::finish) discards everything.
pub struct Restore {
    verifier: Verifier,
    staging: Staging,
}

pub struct RestoreOutcome {
    /// Set if a single stream was restored.
    pub stream: Option<StreamInfo>,
    /// Settings that had to change to fit this cluster.
    pub warnings: Vec<String>,
}

struct Staging {
    operation: Operation,
    /// The account and configuration of a single stream; `None` for a cluster.
    target: Option<(Arc<str>, Arc<StreamConfig>)>,
    original: Option<Arc<StreamConfig>>,
    /// The move ID of the commands that load the streams. A restore uses the same commands as a move between groups.
    move_id: u64,
    directory: Option<ArchivedDirectory>,
    staged: Vec<Arc<StreamRecord>>,
    loaded: usize,
    loader: Option<StreamLoader>,
    warnings: Vec<String>,
}

impl Backups {
    /// Starts to restore the archive of one stream as a new stream with this configuration.
    #[crate::boxed]
    pub async fn restore_stream(
        &self,
        account: &str,
        mut config: StreamConfig,
    ) -> Result<Restore, BackupError> {
        let service = self.service()?;
        service.prepare_config(account, &mut config, false)?;
        service.controller.await_nodes(&config).await;
        service.cluster().barrier().await?;
        self.meta
            .with(|catalog| catalog.check_new(account, &config, -1))?;
        service.controller.check_placement(&config)?;
        service.check_capacity(account, &config, 0)?;
        Ok(Restore::start(&service, Some((account.into(), Arc::new(config)))))
    }

    /// Starts to restore the archive of a cluster. There must be no streams.
    pub fn restore_cluster(&self) -> Result<Restore, BackupError> {
        let service = self.service()?;
        Ok(Restore::start(&service, None))
    }

    /// Discards restores into `group` whose coordinator is gone. Reconciliation then removes their data, which has no metadata
    /// record.
    #[crate::boxed]
    pub(crate) async fn discard_abandoned_restores(&self, group: u32) {
        let owners: BTreeSet<_> = self.meta.with(|catalog| {
            catalog
                .staged()
                .filter(|staged| staged.record.group == group)
                .map(|staged| staged.owner)
                .collect()
        });
        for owner in owners {
            if !self.is_running(owner).await
                && self
                    .change_restore(RestoreCommand::Discard { token: owner.token })
                    .await
                    .is_ok()
            {
                tracing::info!(node = owner.node, "discarded an interrupted restore");
            }
        }
    }

    async fn change_restore(&self, command: RestoreCommand) -> Result<(), Error> {
        self.service()?
            .change_metadata(&MetaCommand::Restore(command))
            .await
            .map(drop)
    }

    fn is_published(&self, staged: &StreamRecord) -> bool {
        self.meta.with(|catalog| catalog.get(staged.id).is_some())
    }

    /// Removes the data of streams that are no longer staged, unless they were published.
    async fn remove_unpublished(&self, streams: &[Arc<StreamRecord>]) -> Result<(), Error> {
        self.service()?.cluster().barrier().await?;
        for record in streams {
            if !self.is_published(record)
                && let Some(ingress) = self.replicas.ingress(record.group)
            {
                ingress
                    .proposals
                    .call(&Command::Moving {
                        stream: record.id,
                        number: record.moves.arrival_move_id,
                        step: MoveStep::Forget,
                    })
                    .await?;
            }
        }
        Ok(())
    }
}

impl Restore {
    fn start(streams: &Arc<Streams>, target: Option<(Arc<str>, Arc<StreamConfig>)>) -> Self {
        let operation = Operation::start(streams);
        let staging = Staging {
            operation,
            target,
            original: None,
            move_id: 0,
            directory: None,
            staged: Vec::new(),
            loaded: 0,
            loader: None,
            warnings: Vec::new(),
        };
        Self {
            verifier: Verifier::default(),
            staging,
        }
    }

    /// Takes the next bytes of the archive. After an error, the restore must be dropped.
    #[crate::boxed]
    pub async fn write(
        &mut self,
        bytes: &[u8],
        permissions: &dyn RestorePermissions,
    ) -> Result<(), BackupError> {
        let staging = &mut self.staging;
        self.verifier.feed(bytes);
        while let Some(item) = self.verifier.next_item()? {
            match item {
                Item::Header(header) => staging.begin(header, permissions).await?,
                Item::Row(row) => staging.hold_row(row)?,
                Item::Stream(record) => staging.stage(record, permissions).await?,
                Item::Message { subject, headers, .. }
                    if staging.target.is_some() && !permissions.allows_message(subject, headers) =>
                {
                    let subject = String::from_utf8_lossy(&subject[..subject.len().min(256)]);
                    return Err(BackupError::Failed(format!(
                        "permission denied for a message on {subject:?}"
                    )));
                }
                Item::Message { message: taken, .. } => staging.loader()?.load_message(taken).await?,
                Item::Omitted => {}
                Item::Step(step) => {
                    if staging.loader()?.load_step(*step, permissions).await? {
                        (staging.loader, staging.loaded) = (None, staging.loaded + 1);
                    }
                }
            }
        }
        Ok(())
    }

    /// Writes the directory's rows and publishes the streams, if the archive was complete.
    #[crate::boxed]
    pub async fn finish(mut self) -> Result<RestoreOutcome, BackupError> {
        self.verifier.finish()?;
        self.staging.restore_directory().await?;
        self.staging.publish().await?;
        let streams = &self.staging.operation.streams;
        let published = std::mem::take(&mut self.staging.staged);
        let mut enforced = Vec::new();
        for record in &published {
            streams.events.publish_advisory(
                &record.account,
                Advisory::StreamCreated {
                    stream: Arc::from(&*record.config.name),
                },
            );
            if enforced.is_empty() || ROUTE_STREAMS.contains(&&*record.config.name) {
                enforced.push(streams.cluster().enforce(record.id, Instant::now()));
            }
        }
        join_all(enforced).await;
        let mut stream = None;
        if let Some(record) = published.first() {
            streams.propagate(record.id).await;
            if self.staging.target.is_some() {
                stream = Some(retry(|| streams.describe_at_leader(record)).await?);
            }
        }
        Ok(RestoreOutcome {
            stream,
            warnings: std::mem::take(&mut self.staging.warnings),
        })
    }
}

impl Staging {
    async fn begin(
        &mut self,
        header: Header,
        permissions: &dyn RestorePermissions,
    ) -> Result<(), BackupError> {
        self.move_id = header.moves + 1;
        match (header.is_cluster, self.target.is_some()) {
            (true, true) => {
                return Err(BackupError::failed(
                    "this is the backup of a cluster: use `mainstem restore`",
                ));
            }
            (false, false) => {
                return Err(BackupError::failed(
                    "this is the backup of one stream: use `nats stream restore`",
                ));
            }
            (false, true) => return Ok(()),
            (true, false) => {}
        }
        let streams = &self.operation.streams;
        if header.directory_rows > 0 {
            let actor = permissions.directory_actor()?;
            self.directory = Some(streams.backups.expect_rows(actor, header.directory_rows)?);
        }
        self.move_id = retry(|| async {
            streams.cluster().barrier().await?;
            let earlier: Vec<_> = streams.meta.with(|catalog| {
                catalog
                    .staged()
                    .map(|staged| Arc::clone(&staged.record))
                    .collect()
            });
            let move_id = header
                .moves
                .max(streams.meta.with(|catalog| catalog.last_restore_move_id))
                + 1;
            streams
                .backups
                .change_restore(RestoreCommand::Begin {
                    move_id,
                    next_id: header.next_stream_id,
                })
                .await?;
            // A group whose leader is unavailable now removes its leftover data later, during reconciliation.
            let _ = streams.backups.remove_unpublished(&earlier).await;
            Ok::<_, Error>(move_id)
        })
        .await?;
        let nodes: Vec<_> = streams
            .cluster()
            .connected_peers()
            .iter()
            .map(|(node, _)| *node)
            .chain([streams.cluster().node_id()])
            .collect();
        for node in nodes {
            retry(|| self.operation.send(node, 0, Action::CheckEmpty(Empty {}))).await?;
        }
        Ok(())
    }

    fn hold_row(&mut self, row: Row) -> Result<(), BackupError> {
        let directory = self.directory.as_mut().ok_or(Error::BadRequest)?;
        directory.accounts.extend(directory.owner.check_row(&row)?);
        directory.rows.push(row);
        // Report a conflict before the streams are loaded.
        if directory.rows.len() as u64 == directory.count {
            self.operation.streams.backups.missing_rows(&directory.rows)?;
        }
        Ok(())
    }

    async fn restore_directory(&mut self) -> Result<(), BackupError> {
        let Some(directory) = self.directory.take() else {
            return Ok(());
        };
        for node in directory.owner.restore(&directory.actor, &directory.rows).await? {
            self.warnings.push(format!(
                "node {node:?} did not confirm the managed users, and applies them when it returns"
            ));
        }
        let streams = &self.operation.streams;
        for record in &self.staged {
            let is_enabled = || async {
                streams
                    .is_enabled(&record.account)
                    .then_some(())
                    .ok_or(Error::NotAvailable)
            };
            retry(is_enabled)
                .await
                .map_err(|_| disabled_error(&record.account))?;
        }
        Ok(())
    }

    async fn stage(
        &mut self,
        mut record: StreamRecord,
        permissions: &dyn RestorePermissions,
    ) -> Result<(), BackupError> {
        match self.target.clone() {
            Some((_, config)) if config.name != record.config.name => {
                return Err(BackupError::failed("stream names do not match"));
            }
            Some((account, config)) => {
                (record.account, self.original) =
                    (account, Some(std::mem::replace(&mut record.config, config)))
            }
            None if permissions.allows_account(&record.account) => self.adapt_to_cluster(&mut record).await,
            None => {
                return Err(BackupError::Failed(format!(
                    "restoring account {:?} requires a system account user",
                    record.account
                )));
            }
        }
        let streams = &self.operation.streams;
        let is_archived = |directory: &ArchivedDirectory| directory.accounts.contains(&*record.account);
        if !streams.is_enabled(&record.account) && !self.directory.as_ref().is_some_and(is_archived) {
            return Err(disabled_error(&record.account));
        }
        record.moves = Moves {
            last_move_id: self.move_id,
            arrival_move_id: self.move_id,
            target_group: None,
        };
        let staged = retry(|| async {
            let group = streams
                .controller
                .group_for_new(&record.account, &record.config)
                .await?;
            let staged = StagedStream {
                owner: self.operation.id,
                keeps_id: self.target.is_none(),
                record: Arc::new(StreamRecord {
                    group,
                    ..record.clone()
                }),
            };
            streams
                .change_stream(&MetaCommand::Restore(RestoreCommand::Stage(staged)))
                .await
        })
        .await?;
        self.staged.push(staged);
        Ok(())
    }

    /// Adapts replicas and placement to this cluster.
    async fn adapt_to_cluster(&mut self, record: &mut StreamRecord) {
        let streams = &self.operation.streams;
        let config = Arc::make_mut(&mut record.config);
        let before = config.num_replicas;
        let stream = format!("stream {:?} of account {:?}", config.name, record.account);
        streams.controller.await_nodes(config).await;
        streams.cluster().fit_replicas(config);
        if config.num_replicas < before {
            self.warnings.push(format!(
                "{stream}: replicas lowered from {before} to {}",
                config.num_replicas
            ));
        }
        if streams.controller.check_placement(config).is_err() && config.placement.take().is_some() {
            self.warnings.push(format!(
                "{stream}: placement removed, because too few nodes match it"
            ));
        }
    }

    fn loader(&mut self) -> Result<&mut StreamLoader, Error> {
        let record = self.staged.get(self.loaded).ok_or(Error::BadRequest)?;
        Ok(self.loader.get_or_insert_with(|| {
            StreamLoader::new(
                Arc::clone(&self.operation.streams),
                Arc::clone(record),
                self.original.clone(),
            )
        }))
    }

    async fn publish(&self) -> Result<(), BackupError> {
        let (streams, Some(first)) = (&self.operation.streams, self.staged.first()) else {
            return Ok(());
        };
        let _guard = streams
            .stream_locks
            .lock(&first.account, &first.config.name)
            .await;
        let max_streams = streams.registry.usage(&first.account).limits().max_streams;
        let command = RestoreCommand::Publish {
            token: self.operation.id.token,
            count: self.staged.len() as u64,
            max_streams,
        };
        let outcome = retry(|| streams.backups.change_restore(command.clone())).await;
        retry(|| streams.cluster().barrier()).await.map_err(|_| {
            BackupError::failed("the cluster lost its quorum: check whether the streams exist")
        })?;
        // A retried command is refused if its first attempt succeeded, so check the metadata before reporting the error.
        if !streams.meta.with(|catalog| {
            catalog
                .get(first.id)
                .is_some_and(|now| now.moves.arrival_move_id == self.move_id)
        }) {
            outcome?;
        }
        if !streams.is_clustered() {
            streams.sync_streams(|| self.staged.iter().map(|record| record.id).collect());
        }
        Ok(())
    }
}

fn disabled_error(account: &str) -> BackupError {
    BackupError::Failed(format!(
        "account {account:?} is not configured, or has no streams enabled"
    ))
}

impl Drop for Staging {
    fn drop(&mut self) {
        let streams = Arc::clone(&self.operation.streams);
        let token = self.operation.id.token;
        let staged = std::mem::take(&mut self.staged);
        if !staged.is_empty() {
            // If this fails, reconciliation cleans up later.
            self.operation.runtime.spawn(async move {
                streams
                    .backups
                    .change_restore(RestoreCommand::Discard { token })
                    .await?;
                streams.backups.remove_unpublished(&staged).await
            });
        }
    }
}

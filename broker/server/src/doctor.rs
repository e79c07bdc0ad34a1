//! `mainstem doctor`: checks the store of a stopped broker, and optionally discards lost data.

use std::path::{Path, PathBuf};

use clap::Args;
use mainstem_cli::{errln, output};
use mainstem_storage::{Options, Storage, StorageError};

use crate::exit::{Exit, Failure};
use crate::start::data_dir::peer_file;

/// Checks the store of a stopped broker for damage.
#[derive(Clone, Debug, Args)]
pub struct Doctor {
    /// The broker's data_dir; in nats-server mode, the `jetstream` directory under store_dir
    #[arg(value_name = "directory")]
    folder: PathBuf,
    /// Permanently discard lost data and make the store writable again
    #[arg(long)]
    accept_loss: bool,
}

/// Runs the command. The exit code is 0 if the store is intact or was repaired, and otherwise 1.
pub fn run(doctor: &Doctor) -> Result<Exit, Failure> {
    let dir = &doctor.folder;
    if !dir.is_dir() {
        return Err(Failure::new(
            Exit::NoInput,
            format!("{} is not a directory", dir.display()),
        ));
    }
    let options = Options {
        check_group: mainstem_streams::check_group,
        ..Options::for_dir(dir)
    };
    let report = mainstem_storage::doctor::check(dir, &options).map_err(|error| failure(&error))?;
    output::print(&report.to_string())?;
    if doctor.accept_loss {
        return accept_loss(dir, options);
    }
    if report.is_intact() {
        return Ok(Exit::Ok);
    }
    // A start does not verify old messages, so it would not always rebuild the node by itself.
    let advice = if peer_file::has_any(dir) {
        "move the data directory aside and start the node, which then copies its replicas from its peers; keep the old \
         directory, because this node's single-replica streams exist only there"
    } else {
        "restore it from a backup, or discard the lost data with --accept-loss"
    };
    Err(Failure::new(
        Exit::General,
        format!("the store is damaged: {advice}"),
    ))
}

fn accept_loss(dir: &Path, options: Options) -> Result<Exit, Failure> {
    if peer_file::has_any(dir) {
        return Err(Failure::new(
            Exit::General,
            "this node has peers, and a repair would make its replicas diverge from theirs: start it to recover from them, \
             or run `mainstem cluster recover` first if they are lost",
        ));
    }
    let options = Options {
        accept_loss: true,
        ..options
    };
    let store = Storage::open(dir, options).map_err(|error| failure(&error))?;
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|error| Failure::new(Exit::OsError, format!("cannot start: {error}")))?;
    let accepting = mainstem_streams::accept_loss(&store);
    let messages = runtime.block_on(accepting).map_err(|error| failure(&error))?;
    messages.iter().for_each(|line| errln!("{line}"));
    store.close().map_err(|error| failure(&error))?;
    errln!("{} repaired: lost data was discarded", dir.display());
    Ok(Exit::Ok)
}

fn failure(error: &StorageError) -> Failure {
    let exit = match error {
        StorageError::Locked(_) => Exit::Unavailable,
        _ => Exit::IoError,
    };
    Failure::new(exit, error.to_string())
}

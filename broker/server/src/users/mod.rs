//! `mainstem user`, which edits the users file or the managed users.

mod command;
mod edit;
mod import;

pub use command::{User, run};

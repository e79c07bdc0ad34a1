//! `mainstem user`, which edits the users file.

mod command;
mod edit;
mod import;

pub use command::{User, run};

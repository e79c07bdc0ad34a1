//! Keys of the `fixtures` section.

use super::fields::{FieldValue, at};
use super::rules::DIRECTORY;
use crate::kind::{Kind, Rule};
use crate::options::FixturesOptions;
use crate::schema::{Field, Key};

pub static FIXTURES: &[Key<FixturesOptions>] = &[
    Key::optional(
        "dir",
        Kind::Text(DIRECTORY),
        at!(FixturesOptions, dir),
        "none",
        "Directory of fixture files, which are reloaded when they change.",
    )
    .flag("fixtures"),
    Key::optional(
        "user",
        Kind::Text(Rule {
            allowed: "a user name",
            accepts: |text| !text.is_empty(),
        }),
        at!(FixturesOptions, user),
        "full access to the default account",
        "User whose account and permissions fixtures have.",
    ),
];

/// Builds the `fixtures_dir` key of a frontend's section.
pub const fn dir_key<T>(field: Field<T>) -> Key<T> {
    Key::optional(
        "fixtures_dir",
        Kind::Text(DIRECTORY),
        field,
        "none",
        "Another directory of fixture files, like fixtures.dir.",
    )
}

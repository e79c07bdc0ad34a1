//! Protobuf schemas. A descriptor is first printed as `.proto` text, so both inputs get the same checks and the same canonical form.

mod compare;
mod convert;
mod descriptor;
mod link;
mod print;
mod source;

use base64::prelude::{BASE64_STANDARD, Engine};
use prost_reflect::{FileDescriptor, MessageDescriptor};

pub use self::compare::compare;
pub use self::convert::{decode, encode};
use crate::{Dependency, Error};

pub fn parse(text: &str, dependencies: &[Dependency]) -> Result<(FileDescriptor, String), Error> {
    let mut linker = link::Linker::new(dependencies);
    let file = linker.read(text)?;
    let text = print::print(&file);
    // Link the canonical text instead of the input, because that is what gets stored and must be known to work.
    Ok((linker.link(link::ROOT, source::parse(&text)?, 0)?, text))
}

pub fn serialize(file: &FileDescriptor) -> String {
    BASE64_STANDARD.encode(file.encode_to_vec())
}

/// Prints the file in normalized order. Messages keep their order, because records refer to them by index.
pub fn normalize(file: &FileDescriptor) -> Result<String, Error> {
    let mut file = descriptor::decode(&file.encode_to_vec(), file.parent_pool())?;
    descriptor::sort(&mut file);
    Ok(print::print(&source::parse(&print::print(&file))?))
}

/// The declared messages, top-level ones first.
pub fn messages(file: &FileDescriptor) -> Vec<MessageDescriptor> {
    let mut all: Vec<_> = file.messages().collect();
    let mut next = 0;
    while let Some(message) = all.get(next).cloned() {
        all.extend(message.child_messages().filter(|child| !child.is_map_entry()));
        next += 1;
    }
    all
}

//! Protobuf schemas. A descriptor is first printed as `.proto` text, so both inputs get the same checks and the same canonical form.

mod compare;
mod convert;
mod descriptor;
mod link;
mod print;
mod repair;
mod source;

use base64::prelude::{BASE64_STANDARD, Engine};
use prost::Message;
use prost_reflect::{FileDescriptor, MessageDescriptor};
use prost_types::FileDescriptorProto;

pub use self::compare::compare;
pub use self::convert::{decode, encode};
use crate::{Dependency, Error};

#[derive(Debug)]
pub struct Schema {
    pub file: FileDescriptor,
    /// If the schema's own text does not link as it is: the reason, and the file as it was parsed.
    unlinked: Option<(Error, Box<FileDescriptorProto>)>,
    /// Set if `file` or one of its imports is only an outline, which serves for comparing but not for converting.
    outline_reason: Option<Error>,
}

pub fn parse(text: &str, dependencies: &[Dependency]) -> Result<(Schema, String), Error> {
    let mut linker = link::Linker::new(dependencies);
    let text = print::print(&linker.read(text)?);
    // Link the canonical text instead of the input, because that is what gets stored and must be known to work.
    let source = source::parse(&text)?;
    let schema = Schema {
        file: linker.link(link::ROOT, source.clone(), 0)?,
        unlinked: linker.root_error.map(|error| (error, Box::new(source))),
        outline_reason: linker.outline_reason,
    };
    Ok((schema, text))
}

impl Schema {
    pub fn check_linked(&self) -> Result<(), Error> {
        self.unlinked
            .as_ref()
            .map_or(Ok(()), |(error, _)| Err(error.clone()))
    }

    /// The file to convert data with.
    pub fn convertible(&self) -> Result<&FileDescriptor, Error> {
        self.outline_reason.clone().map_or(Ok(&self.file), Err)
    }

    pub fn serialize(&self) -> String {
        BASE64_STANDARD.encode(match (&self.unlinked, &self.outline_reason) {
            (Some((_, source)), Some(_)) => source.encode_to_vec(),
            _ => self.file.encode_to_vec(),
        })
    }

    /// Prints the file in normalized order. Messages keep their order, because records refer to them by index.
    pub fn normalize(&self) -> Result<String, Error> {
        let mut file = match &self.unlinked {
            Some((_, source)) => FileDescriptorProto::clone(source),
            None => descriptor::decode(&self.file.encode_to_vec(), self.file.parent_pool())?,
        };
        descriptor::sort(&mut file);
        Ok(print::print(&source::parse(&print::print(&file))?))
    }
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

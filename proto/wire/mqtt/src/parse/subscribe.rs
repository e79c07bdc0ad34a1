//! Parses SUBSCRIBE and UNSUBSCRIBE.

use crate::property::{AllowedProperties, Field, id, ignore_property, properties};
use crate::read::Reader;
use crate::topic::check_filter;
use crate::{
    Filter, Properties, ProtocolError, QoS, RetainHandling, Subscribe, Unsubscribe, Version,
    split_shared_filter,
};

const NO_FILTER: ProtocolError = ProtocolError::protocol("at least one topic filter is required");

/// Reads the packet ID of a SUBSCRIBE or UNSUBSCRIBE. The specification names no reason code for ID 0; it is reported as
/// malformed, as other brokers do.
fn packet_id(reader: &mut Reader<'_>) -> Result<u16, ProtocolError> {
    let id = reader.packet_id();
    id.map_err(|error| ProtocolError::malformed(error.what))
}

pub(super) fn subscribe(mut reader: Reader<'_>, version: Version) -> Result<Subscribe<'_>, ProtocolError> {
    const ALLOWED: AllowedProperties = AllowedProperties::new(&[id::SUBSCRIPTION_ID]);

    let id = packet_id(&mut reader)?;
    let mut subscription_id = 0;
    let user = match version {
        Version::V5 => properties(&mut reader, ALLOWED, |field| match field {
            Field::SubscriptionId(0) => Err(ProtocolError::protocol("subscription identifier must not be 0")),
            Field::SubscriptionId(id) => {
                subscription_id = id;
                Ok(())
            }
            _ => Ok(()),
        })?,
        _ => Properties::default(),
    };
    let filters = reader.rest();
    if filters.is_empty() {
        return Err(NO_FILTER);
    }
    while !reader.is_empty() {
        let filter = read_filter(&mut reader, version)?;
        check_filter(filter.filter)?;
        if filter.no_local && split_shared_filter(filter.filter).is_some() {
            return Err(ProtocolError::protocol(
                "No Local is not allowed on a shared subscription",
            ));
        }
    }
    Ok(Subscribe {
        id,
        subscription_id,
        user_properties: user,
        filters,
    })
}

pub(super) fn unsubscribe(
    mut reader: Reader<'_>,
    version: Version,
) -> Result<Unsubscribe<'_>, ProtocolError> {
    const ALLOWED: AllowedProperties = AllowedProperties::new(&[]);

    let id = packet_id(&mut reader)?;
    let user = match version {
        Version::V5 => properties(&mut reader, ALLOWED, ignore_property)?,
        _ => Properties::default(),
    };
    let filters = reader.rest();
    if filters.is_empty() {
        return Err(NO_FILTER);
    }
    while !reader.is_empty() {
        check_filter(reader.text()?)?;
    }
    Ok(Unsubscribe {
        id,
        user_properties: user,
        filters,
    })
}

/// Reads a filter and its subscription options. In 3.x the only option is the QoS.
fn read_filter<'a>(reader: &mut Reader<'a>, version: Version) -> Result<Filter<'a>, ProtocolError> {
    let filter = reader.text()?;
    let options = reader.u8()?;
    let reserved = if version == Version::V5 {
        0b1100_0000
    } else {
        0b1111_1100
    };
    if options & reserved != 0 {
        return Err(ProtocolError::malformed(
            "reserved bits of the subscription options are set",
        ));
    }
    let qos = QoS::from_bits(options & 0b11).ok_or(ProtocolError::protocol("invalid subscription QoS 3"))?;
    let retain_handling = match options >> 4 {
        0 => RetainHandling::Send,
        1 => RetainHandling::SendIfNew,
        2 => RetainHandling::DontSend,
        _ => return Err(ProtocolError::protocol("invalid retain handling 3")),
    };
    Ok(Filter {
        filter,
        qos,
        no_local: options & 0b0100 != 0,
        retain_as_published: options & 0b1000 != 0,
        retain_handling,
    })
}

impl<'a> Subscribe<'a> {
    /// Iterates over the filters; there is at least one.
    pub fn filters(&self) -> impl Iterator<Item = Filter<'a>> + use<'a> {
        let mut reader = Reader::new(self.filters);
        // The filters were validated during parsing. They are read as 5.0 for all versions, because the option bits that 3.x
        // lacks are 0, which gives the 3.x behavior.
        std::iter::from_fn(move || read_filter(&mut reader, Version::V5).ok())
    }
}

impl<'a> Unsubscribe<'a> {
    /// Iterates over the filters; there is at least one.
    pub fn filters(&self) -> impl Iterator<Item = &'a str> + use<'a> {
        let mut reader = Reader::new(self.filters);
        std::iter::from_fn(move || reader.text().ok())
    }
}

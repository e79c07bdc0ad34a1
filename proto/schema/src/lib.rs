//! Avro, JSON Schema and Protobuf: parsing, compatibility and conversion to and from JSON.

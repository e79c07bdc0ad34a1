//! Fuzzes the peer codec: arbitrary bytes must not panic, and whatever decodes must round-trip.
#![no_main]

use libfuzzer_sys::fuzz_target;
use mainstem_cluster::check_round_trips;

fuzz_target!(|bytes: &[u8]| check_round_trips(bytes));

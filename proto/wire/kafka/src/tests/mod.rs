//! Differential tests against another Kafka codec.

mod batches;
mod messages;

use bytes::Bytes;

use crate::codec::Float64;
use crate::error::ErrorCode;

/// Generates a distinct value on each call, so that a missing or swapped field is detected.
pub(crate) trait Sample {
    fn sample(number: &mut i64) -> Self;
}

macro_rules! samples {
    ($($type:ty: |$number:ident| $sample:expr;)*) => {$(
        impl Sample for $type {
            fn sample(number: &mut i64) -> Self {
                *number += 1;
                let $number = *number;
                $sample
            }
        }
    )*};
}

samples! {
    i8: |number| (number % 100) as i8;
    i16: |number| number as i16;
    i32: |number| number as i32 * 7;
    i64: |number| number * 1_000_000_007;
    Float64: |number| Float64::new(number as f64 / 4.0);
    bool: |number| number % 2 == 0;
    String: |number| format!("text {number}");
    Bytes: |number| Bytes::from(format!("bytes {number}"));
    crate::messages::RecordBuffers: |number| Self(vec![Bytes::from(format!("records {number}"))]);
    ErrorCode: |number| ErrorCode(number as i16);
    [u8; 16]: |number| [number as u8; 16];
}

impl Sample for Option<String> {
    fn sample(number: &mut i64) -> Self {
        Some(String::sample(number))
    }
}

impl<T: Sample> Sample for Vec<T> {
    fn sample(number: &mut i64) -> Self {
        vec![T::sample(number), T::sample(number)]
    }
}

impl<T: Sample> Sample for Option<Vec<T>> {
    fn sample(number: &mut i64) -> Self {
        Some(Vec::sample(number))
    }
}

impl<T: Sample> Sample for Option<Box<T>> {
    fn sample(number: &mut i64) -> Self {
        Some(Box::new(T::sample(number)))
    }
}

//! Microbenchmarks of the broker's hot paths.

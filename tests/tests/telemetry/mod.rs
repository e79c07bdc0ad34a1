//! OpenTelemetry traces and metrics.

mod export;
mod leaf;
mod live;
mod propagation;
mod sampling;
mod skipped;
mod stored;

//! OpenTelemetry traces and metrics.

mod export;
mod labels;
mod leaf;
mod live;
mod lost;
mod propagation;
mod sampling;
mod skipped;
mod stored;

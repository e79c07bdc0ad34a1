//! Serving HTTP: connections, limits, authentication and origin checks.

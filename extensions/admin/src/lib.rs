//! Health routes, `/metrics`, a JSON API and a web page for procession consumers.
//!
//! [`Admin`] serves them on its own thread, with any async runtime or none, or returns an axum router
//! to mount in your application.
//!
//! ```no_run
//! # use procession_admin::Admin;
//! # async fn f(builder: procession_core::ConsumerBuilder) -> Result<(), procession_core::BoxError> {
//! let consumer = builder.build()?;
//! let admin = Admin::new(consumer.handle()).token(std::env::var("ADMIN_TOKEN")?);
//! let server = admin.serve("127.0.0.1:9464")?;
//! println!("admin: {}", server.url());
//! consumer.run(|turn| async move { Ok::<_, std::io::Error>(println!("{turn:?}")) }).await?;
//! # Ok(()) }
//! ```
//!
//! | Route | Purpose |
//! |---|---|
//! | `GET /` | The web page |
//! | `GET /health/live`, `/health/ready` | 200, or 503 with the reasons |
//! | `GET /metrics` | The Prometheus text format |
//! | `GET /api/status`, `/api/explain`, `/api/dead-letters` | The state of the consumers, of one key, and of their dead letters |
//! | `POST /api/pause`, `/api/resume`, `/api/release`, `/api/redrive`, `/api/discard` | Actions, which need the token |
//!
//! # Requests
//! Parameters go in the query string, and unknown ones are refused. With several consumers, add
//! `consumer=SUBSCRIPTION`. For a binary key, use `key_hex` instead of `key`; answers show it as
//! `{"hex": "ff00"}`. Durations are in seconds, and an error is `{"error": "…"}`.
//!
//! A request with a body, or with a query over 16 KiB, is refused. One that waits 30 s for a log
//! gets a 504.
//!
//! # Reads
//! - The health routes answer 503 if any consumer fails the check. `problems` has the reasons.
//! - `/metrics` answers 501 if the application has its own recorder and has not called
//!   `Admin::metrics`.
//! - `/api/status` returns the status, and the names of all `consumers`.
//! - `/api/explain` takes `key`, and returns the key's `groups` with their state. `payload=true`
//!   adds the first 64 KiB of the head record's payload.
//! - `/api/dead-letters` takes `limit` (default 100), and returns the `groups` that have dead
//!   letters, parked ones first, and their `total`. It reads the whole dead-letter log.
//!
//! # Actions
//! All actions are safe to repeat.
//!
//! - `/api/pause` and `/api/resume` apply to the whole consumer, to a `key`, to a `tenant`
//!   (or `tenant_hex`; the status is 400 if the consumer has no tenants), or to a `partition`
//!   (with `log` if there are several), and return `changed`. A pause affects only this member, and
//!   ends with its process.
//! - `/api/release` takes `key`, retries a blocked group, and returns `changed`. With
//!   `reorder=true`, the newer records of a parked or cascading group overtake its dead letters.
//! - `/api/redrive` and `/api/discard` take `key`, `keyless=true` or `all=true`, and optionally
//!   `partition`. They return the number of `groups` and `dead_letters`. The request is durable,
//!   and the partition's owner then carries it out. Records that are sent after a discard or
//!   release run.
//!
//! # The page
//! On a shared file log, the page also lists the members of the subscription, with their process
//! ids, partitions and remaining leases. With worker processes, it lists the workers and their
//! leases.
//!
//! It loads nothing from elsewhere, and its content security policy forbids parsing any string as
//! HTML. The browser keeps the token until the tab is closed.

mod access;
mod admin;
mod api;
mod consumers;
mod health;
mod page;
mod prometheus;
mod refusal;
mod routes;
mod server;

pub use admin::Admin;
pub use prometheus::install_recorder;
pub use server::AdminServer;

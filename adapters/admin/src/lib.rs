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
//! `docs/admin.md` in the repository lists the parameters.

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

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
//! | `GET /api/subscription`, `/api/status` | The state of all replicas, and of this one |
//! | `GET /api/explain`, `/api/tenant`, `/api/dead-letters`, `/api/letters` | The state of one key or tenant, and the dead letters |
//! | `POST /api/pause`, `/api/resume`, `/api/limit`, `/api/release`, `/api/redrive`, `/api/discard` | Actions, which need the token |
//! | `POST /api/seek`, `/api/skip` | Move the subscription, or skip one record. They need the token |
//! | `GET /api/outbox`, `POST /api/outbox/retry`, `/api/outbox/discard` | Outboxes and version buffers |
//! | `GET /api/timers`, `POST /api/timers/cancel` | The timers of the outboxes |
//!
//! # Requests
//! If a [token](Admin::token) is set, every route but the health checks needs it.
//!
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
//! - `/api/subscription` returns the same fields for all [replicas](#replicas): counts are summed,
//!   and lists are joined. Limits are not summed; a tenant has `limits_differ` if its members
//!   disagree. Groups and partitions have an `owner`, and health problems a `member`.
//!   A partition whose owner did not answer has `known: false`, and no figures. `backlog` has the `unfinished`
//!   records, which is a lower bound unless it is `exact`. If this route was also asked 1 to 30 s earlier, `falling`
//!   says whether that number has fallen since, and `time_left` how long it takes to reach 0.
//! - `/api/explain` takes `key`, and returns the key's `groups` with their state. `payload=true`
//!   adds the first 64 KiB of the head record's payload.
//! - `/api/tenant` takes `tenant` (or `tenant_hex`), and returns its status in all replicas, its
//!   `stored_limits` and the totals of its `letters`. `known` is false if it has no records, dead letters,
//!   pause or limits of its own. Any request with a `tenant` gets a 400 if the consumer has none.
//! - `/api/key-format` returns the `key_format` of `procession consume`, which `procession admin` then uses.
//! - `/api/dead-letters` takes `limit` (default 100), `key`, `log`, `tenant` and `error`. It returns the
//!   `groups` that have dead letters, parked ones first and then the newest, their `total`, their
//!   `dead_letters`, and how many of those are `redriving`. `errors` has their five newest errors, each
//!   with its counts and a `text` that selects it. `tenants` has the counts for up to 100 tenants, whichever key, log or tenant is
//!   selected. `partition` and `keyless=true` narrow it too. It reads the whole dead-letter log.
//! - `/api/letters` takes `key` or `keyless=true`, and optionally `log`, `partition`, `skip` and `limit` (default 20, at
//!   most 100). It returns those `letters` of the key in order, and their `total`. `payload=true` adds each one's
//!   `headers`, `detail` and `record`.
//!
//! # Actions
//! All actions but a seek are safe to repeat. An answer may have `notes` to show to the operator.
//!
//! - `/api/pause` and `/api/resume` apply to the whole consumer, to a `key`, to a `tenant`, or to a
//!   `partition` (with `log` if there are several), and return `changed`. That of a key or tenant is
//!   `stored` for all replicas if the consumer has a log for controls. Without one, it lasts as long as this
//!   process, and gets a 409 if that has [peers](#replicas). Any other pause affects only this member and its peers. A tenant that is not `known` is paused too.
//! - `/api/limit` takes `tenant`, and any of `turns_per_second`, `shared`, `burst`, `concurrency` and
//!   `weight`. It stores them, keeps the other stored values unless `reset=true`, and returns
//!   `changed` and the resulting `limits`. The status is 409 without a log for controls, and 404 for
//!   an unknown tenant without `force=true`.
//! - `/api/release` takes `key`, retries a blocked group, and returns `changed`. With
//!   `reorder=true`, the newer records of a parked or cascading group overtake its dead letters.
//!   With `force=true`, the group's running turn is cancelled and runs again.
//! - `/api/redrive` and `/api/discard` take `key`, `tenant`, `keyless=true` or `all=true`, and
//!   optionally `log` and `partition`. They return the number of `groups` and `dead_letters`. The request is durable,
//!   and the partition's owner then carries it out. Records that are sent after a discard or
//!   release run. With `key` and `newest=true`, a redrive runs only the newest letter, and returns
//!   how many it `dropped`. `error` narrows the selection to the keys whose error contains that text,
//!   and may stand alone. The status is 400 if the text is empty, and 404 if it selects no key.
//!   With the `as_of` of `/api/dead-letters`, a discard drops only the letters that this answer has counted.
//! - `/api/seek` takes `to` (`earliest`, `latest`, an offset, a time, or one before now such as
//!   `-1h`), and optionally `log`, `partition`, `forget=true` and `drop_unfinished=true`. Without the
//!   last, only a seek to `latest` drops unfinished records, and `replay=true` prevents that too. A
//!   partition that resumes below the requested offset has that as `target`. `/api/skip` takes `partition`,
//!   `offset` and optionally `log`. Both are dry runs without `execute=true`. They return the
//!   `partitions`, each with `moved` or a `reason`. A
//!   seek and its dry run have `counts`, in total and for each partition: the records that are `repeated` and
//!   `dropped`. They are upper bounds unless they are `exact`.
//!
//! # Replicas
//! With [`Admin::peers`], `/api/subscription`, `/api/explain`, `/api/tenant` and the actions cover all
//! replicas.
//! `local=true` keeps a request in one process. These fields say how far it got:
//!
//! | Field | Meaning |
//! |---|---|
//! | `complete` | Whether every replica that matters has answered. The status is also incomplete while none has joined the subscription |
//! | `warning` | If not, what is missing. Without peers, it and `owner` name the member that owns a key |
//! | `replicas` | The `address`, `member`, `state` and `error` of each. The states are `ok`, `unreachable`, `slow`, `unauthorized`, `other_log`, `failed`, and `not_asked` for a member that no peer answered for |
//!
//! A forwarded action that is not complete gets a 502, and stays in effect where it arrived.
//! While a peer consumes another log, a seek or skip gets a 409 and moves nothing.
//!
//! # Outboxes
//! These routes ask the database, and take no `consumer`.
//!
//! - `/api/outbox` returns `outboxes` with their `held` records, and `versions` with their `gaps`.
//!   `key` and `limit` (default 100) narrow those lists, and `outbox` selects one outbox. An entry
//!   that cannot be read within 5 s has only a `name` and an `error`. The `backlog` is counted up
//!   to 100,000, above which `backlog_capped` is true.
//! - `/api/outbox/retry` takes `id`, `key` or `all=true`, and `/api/outbox/discard` takes `id`. Add
//!   `outbox` if there are several. They return the number of `records`, or 404 if the record is
//!   not held. The request is durable, and the relay that has the lease carries it out.
//! - `/api/timers` returns `outboxes` with the `timers` that are due first, and their `count` up to
//!   100,000. It takes `outbox`, `key`, `name` (with a key) and `limit` (default 100, at most
//!   10,000). A timer's `state` is `pending` or `fired`, and `due_in` is negative once it is due.
//! - `/api/timers/cancel` takes a timer's `id`, and `outbox` if there are several. It answers 404 if
//!   the timer was delivered, cancelled or set again.
//!
//! # The page
//! The page shows `/api/subscription`, and opens on an overview if there are several consumers.
//! With worker processes, it also lists the workers and their
//! leases.
//!
//! It loads nothing from elsewhere, and its content security policy forbids parsing any string as
//! HTML. The browser keeps the token until the tab is closed.

#![cfg_attr(docsrs, feature(doc_cfg))]
#![cfg_attr(
    not(feature = "_internal"),
    allow(
        dead_code,
        unnameable_types,
        unreachable_pub,
        unused_imports,
        reason = "the other crates of procession use more"
    )
)]

mod access;
mod admin;
mod api;
mod cli_hooks;
mod consumers;
mod health;
mod letters;
#[cfg(feature = "_internal")]
#[doc(hidden)]
pub mod messages;
#[cfg(not(feature = "_internal"))]
mod messages;
mod page;
mod params;
mod peers;
mod prometheus;
mod refusal;
mod routes;
mod server;
mod tenants;

pub use admin::Admin;
#[cfg(feature = "_internal")]
#[doc(hidden)]
pub use letters::newest_errors;
#[cfg(feature = "_internal")]
#[doc(hidden)]
pub use peers::call;
pub use prometheus::{install_recorder, render_metrics};
pub use server::AdminServer;

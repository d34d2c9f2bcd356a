//! The builder of the routes.

use std::fmt;
use std::net::{SocketAddr, TcpListener, ToSocketAddrs};
use std::sync::Arc;

use axum::{Extension, Router};
use procession_core::{BoxFuture, Error, ErrorKind, GroupKey, Handle, MemberStatus};

use crate::access::Access;
use crate::api::outbox::Tables;
use crate::cli_hooks::CliHooks;
use crate::consumers::Consumers;
use crate::health::ReadyChecks;
use crate::peers::Forwarder;
use crate::prometheus::{self, Render};
use crate::routes::{self, OnAction};
use crate::server::AdminServer;

/// Configures the admin routes of the consumers and outboxes of a process.
///
/// Start with [`new`](Self::new), or with `Admin::default()` in a process that has a relay but no consumer.
///
/// # Access
///
/// | | With a [token](Self::token) | Without one: [`serve`](Self::serve) on loopback, or [`open_reads`](Self::open_reads) |
/// |---|---|---|
/// | Health routes | Open, without error messages | Open |
/// | Page, metrics, status, keys and errors | Need the token | Open |
/// | Actions and payloads | Need the token | Disabled |
///
/// Actions from another origin are refused, and so is any request whose `Host` is not an IP address,
/// `localhost` or an [allowed name](Self::allow_host). There is no TLS: on an untrusted network, use a proxy.
/// The token is compared in constant time, and no CORS headers are sent.
#[derive(Clone, Default)]
#[must_use = "nothing is served until `serve` or `router` is called"]
pub struct Admin {
    consumers: Consumers,
    tables: Tables,
    token: Option<String>,
    hosts: Vec<String>,
    peers: Vec<String>,
    cli_hooks: CliHooks,
    open_reads: bool,
    render: Option<Render>,
    on_action: Option<OnAction>,
    ready_checks: ReadyChecks,
}

impl Admin {
    /// Creates read-only routes for a consumer.
    pub fn new(handle: Handle) -> Self {
        Self::default().consumer(handle)
    }

    /// Adds another consumer of this process. The health routes succeed only if all consumers are healthy.
    ///
    /// Requests select a consumer by its subscription. Further members of one subscription are named
    /// `billing.2`, `billing.3` and so on.
    pub fn consumer(mut self, handle: Handle) -> Self {
        self.consumers.add(handle);
        self
    }

    /// Shows an outbox's backlog, its age, its held keys and its timers. An operator can retry or discard a held record,
    /// and cancel a timer. This process need not run the relay. The health routes do not depend on it.
    ///
    /// The routes take no connection from `pool`. They open up to two of their own for each pool, with its settings and
    /// hooks, and close them when they are idle. A database that does not answer within 5 s is shown as unavailable.
    /// Further outboxes of the same name are shown as `orders.2`, `orders.3` and so on.
    #[cfg(feature = "sql")]
    pub fn outbox<DB: procession_sql::Database>(
        mut self,
        outbox: &procession_sql::Outbox,
        pool: &sqlx::Pool<DB>,
    ) -> Self {
        self.tables.add_outbox(outbox, pool);
        self
    }

    /// Shows the keys whose buffered versions wait or have failed. It connects as [`outbox`](Self::outbox) does.
    #[cfg(feature = "sql")]
    pub fn versions<DB: procession_sql::Database>(
        mut self,
        versions: &procession_sql::Versions,
        pool: &sqlx::Pool<DB>,
    ) -> Self {
        self.tables.add_versions(versions, pool);
        self
    }

    /// Enables actions and payloads. Every request but a health check then needs the header
    /// `Authorization: Bearer TOKEN`.
    ///
    /// Use a long random value, such as the output of `openssl rand -hex 32`: wrong tokens are not rate-limited.
    /// Surrounding whitespace is ignored, and the rest must be visible ASCII.
    pub fn token(mut self, token: impl Into<String>) -> Self {
        self.token = Some(token.into());
        self
    }

    /// Accepts this name in the `Host` header, with any port. Call it once for each name.
    ///
    /// IP addresses and `localhost` are always accepted. Other names are refused by default, so that a web
    /// site cannot reach the routes by DNS rebinding.
    pub fn allow_host(mut self, name: impl Into<String>) -> Self {
        self.hosts.push(name.into());
        self
    }

    /// Adds the other replicas, so that the page and the API cover the whole subscription.
    ///
    /// A peer is `HOST:PORT`, or `http://HOST:PORT/PREFIX` for a mounted [`router`](Self::router). A host name stands
    /// for all its addresses, and is resolved for each request. The peers may include this replica. All need the same
    /// [token](Self::token), and the same names for their [consumers](Self::consumer). A peer whose consumer of that
    /// name reads another log gets no action, and is shown as such.
    ///
    /// ```
    /// # fn f(admin: procession_admin::Admin) {
    /// // In Kubernetes: a headless service with `publishNotReadyAddresses: true`.
    /// let admin = admin.peers(["billing-peers:9464"]);
    /// # }
    /// ```
    ///
    /// With peers, pausing a key or tenant needs a log for [controls](procession_core::ConsumerBuilder::controls). Only
    /// a Kafka consumer without the production call can lack one.
    ///
    /// The token goes only to these peers, without TLS, and never through a proxy or a redirect.
    ///
    /// # Limits
    /// - A peer is slow if it has not answered within 3 s; 5 s for `explain`, and up to 27 s for a seek.
    /// - A peer that reads a copy of the log is recognised as another log's only by its list of members. That needs both
    ///   consumers to have joined, under different member names and without a Kafka `client.id` of your own.
    /// - While a rolling restart changes the token, the view is partial and actions get status 502.
    pub fn peers(mut self, peers: impl IntoIterator<Item = impl Into<String>>) -> Self {
        self.peers.extend(peers.into_iter().map(Into::into));
        self
    }

    /// Publishes the key format, and says which idle tenants exist. It is for the CLI, and is not stable.
    #[cfg(feature = "_internal")]
    #[doc(hidden)]
    pub fn cli_hooks(
        mut self,
        key_format: Option<String>,
        has_seen_tenant: fn(&GroupKey) -> bool,
    ) -> Self {
        self.cli_hooks.key_format = key_format;
        self.cli_hooks.seen_tenants = Some(has_seen_tenant);
        self
    }

    /// Lists the members while the consumer is outside its subscription. It is for the CLI, and is not stable.
    #[cfg(feature = "_internal")]
    #[doc(hidden)]
    pub fn cli_members(
        mut self,
        list: impl Fn() -> BoxFuture<'static, Option<Vec<MemberStatus>>> + Send + Sync + 'static,
    ) -> Self {
        self.cli_hooks.members = Some(Arc::new(list));
        self
    }

    /// Lets the [`router`](Self::router) serve reads although it has no token. Use it if your application listens
    /// only on loopback, or authenticates these requests itself. It has no effect with a [token](Self::token), or on
    /// [`serve`](Self::serve).
    pub const fn open_reads(mut self) -> Self {
        self.open_reads = true;
        self
    }

    /// Serves the output of `render` at `/metrics`, for an application that installs its own recorder.
    /// By default, `serve` and `router` call [`install_recorder`](crate::install_recorder).
    ///
    /// The recorder must be of `metrics` 0.25; for other versions, see [`render_metrics`](crate::render_metrics). If the
    /// output lacks the series of a running consumer, a warning is logged once. Empty output is replaced by a comment
    /// with that warning.
    ///
    /// ```
    /// # use metrics_exporter_prometheus::PrometheusHandle;
    /// # fn f(admin: procession_admin::Admin, prometheus: PrometheusHandle) {
    /// let admin = admin.metrics(move || prometheus.render());
    /// # }
    /// ```
    pub fn metrics(mut self, render: impl Fn() -> String + Send + Sync + 'static) -> Self {
        self.render = Some(Arc::new(render));
        self
    }

    /// Calls `hook` with one line for each action that passes the access checks, before the action runs. The
    /// line is ASCII, and its wording is not stable. The hook must not block.
    ///
    /// Actions are also logged with `tracing`: at `INFO` with their result, or at `WARN` if access is denied.
    pub fn on_action(mut self, hook: impl Fn(&str) + Send + Sync + 'static) -> Self {
        self.on_action = Some(Arc::new(hook));
        self
    }

    /// Adds a condition to `/health/ready`, for a dependency that the consumers' own health does not cover. May be
    /// called repeatedly. The check must not block, and anyone who can reach the route sees its error.
    pub fn ready_check(
        mut self,
        check: impl Fn() -> Result<(), String> + Send + Sync + 'static,
    ) -> Self {
        self.ready_checks.0.push(Arc::new(check));
        self
    }

    /// Returns the routes, to mount under any prefix of an axum application.
    ///
    /// A router cannot know its address, so only the health routes are open. The others need the
    /// [token](Self::token), or [`open_reads`](Self::open_reads). Limits on connections and on slow or large
    /// request headers are left to your server, whose tokio runtime needs the time driver.
    ///
    /// ```
    /// # fn f(admin: procession_admin::Admin) -> Result<(), procession_core::Error> {
    /// // Unlike `nest`, `nest_service` matches both `/admin` and `/admin/`.
    /// let app: axum::Router = axum::Router::new().nest_service("/admin", admin.router()?);
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// [`Config`](ErrorKind::Config) if the token, an allowed host or a peer is invalid.
    pub fn router(self) -> Result<Router, Error> {
        let access = Access::new(self.token.as_deref(), &self.hosts, self.open_reads)?;
        let forwarder = self.forwarder()?;
        Ok(self.routes(&forwarder, access))
    }

    /// Serves the routes on a new thread until the returned server is dropped. It needs no async runtime,
    /// and answers even while the application's runtime is blocked. Port 0 selects a free port.
    ///
    /// A host name is resolved on the calling thread.
    ///
    /// # Errors
    /// [`Config`](ErrorKind::Config) if the address, the token, an allowed host or a peer is invalid, or if the
    /// address is not loopback and there is no token. [`Unavailable`](ErrorKind::Unavailable) if it cannot be bound.
    pub fn serve(self, address: impl ToSocketAddrs) -> Result<AdminServer, Error> {
        let addresses = resolve(address)?;
        let remote = addresses.iter().find(|it| !it.ip().to_canonical().is_loopback());
        if let (Some(remote), None) = (remote, &self.token) {
            return Err(Error::new(
                ErrorKind::Config,
                format!("serve the admin routes on {remote}"),
            )
            .with_hint("other hosts can reach this address; use 127.0.0.1, or set a token (in the CLI, set \
                 PROCESSION_ADMIN_TOKEN or pass --admin-token-file)"));
        }
        let access = Access::new(self.token.as_deref(), &self.hosts, remote.is_none())?;
        let forwarder = self.forwarder()?;
        TcpListener::bind(&addresses[..])
            .and_then(|listener| AdminServer::start(listener, self.routes(&forwarder, access)))
            .map_err(|cause| {
                let operation = format!("serve the admin routes on {}", addresses[0]);
                Error::new(ErrorKind::Unavailable, operation)
                    .with_hint(format!("{cause}; use another address, or port 0 for a free port"))
            })
    }

    fn forwarder(&self) -> Result<Arc<Forwarder>, Error> {
        Forwarder::new(self.consumers.clone(), &self.peers, self.token.as_deref())
    }

    fn routes(self, forwarder: &Arc<Forwarder>, access: Access) -> Router {
        let own = self.render.map(|render| prometheus::explaining(render, self.consumers));
        let render = own.or_else(prometheus::default_render);
        routes::router(forwarder, self.tables, access, render, self.on_action)
            .layer(Extension(self.cli_hooks))
            .layer(Extension(self.ready_checks))
    }
}

/// Returns at least one address.
fn resolve(address: impl ToSocketAddrs) -> Result<Vec<SocketAddr>, Error> {
    let cause = match address.to_socket_addrs().map(Vec::from_iter) {
        Ok(addresses) if !addresses.is_empty() => return Ok(addresses),
        Ok(_) => "no address found".to_owned(),
        Err(cause) => cause.to_string(),
    };
    Err(Error::new(ErrorKind::Config, "resolve the admin address")
        .with_hint(format!("{cause}; use HOST:PORT, such as 127.0.0.1:9464")))
}

/// Omits the token.
impl fmt::Debug for Admin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Admin")
            .field("consumers", &self.consumers)
            .field("hosts", &self.hosts)
            .field("peers", &self.peers.len())
            .field("open_reads", &self.open_reads)
            .finish_non_exhaustive()
    }
}

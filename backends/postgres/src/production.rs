//! Opens, creates and checks the park log of a subscription. The database stores its controls and progress.

use std::sync::Arc;

use procession_core::production::{
    LETTERS_RETAIN_FOR, Past, Role, Setup, decode_controls, shell_word,
};
use procession_core::{BoxFuture, ConsumerBuilder, Control, ControlStore, Error, ErrorKind, Log};

use crate::api::PostgresLog;
use crate::controls::PostgresControls;
use crate::db::Statement;
use crate::options::PostgresOptions;

impl PostgresLog {
    /// Like [`subscribe`](Self::subscribe), with the park log and the settings that a consumer needs in production.
    /// Later calls on the builder override the settings.
    ///
    /// It opens the log `NAME-parked` on this log's pool, and creates it if it is missing. That is the log of
    /// `procession init`, so the CLI finds it. It keeps parked records, and finished ones for 7 days. Replicas may
    /// start at the same time.
    ///
    /// A record that fails permanently or exhausts its retries has its key [parked](procession_core::Policy::Park).
    ///
    /// # Cancel safety
    /// If the future is dropped, the park log may have been created. The call can be repeated.
    ///
    /// # Errors
    /// [`Config`](ErrorKind::Config) if the park log holds other records, if its retention deletes parked ones, or if it
    /// is missing although the progress has parked keys. Otherwise those of [`open`](Self::open).
    pub async fn subscribe_for_production(
        &self,
        name: impl Into<Arc<str>>,
    ) -> Result<ConsumerBuilder, Error> {
        self.production_builder(name.into()).await
    }

    #[inline(never)]
    fn production_builder(&self, name: Arc<str>) -> BoxFuture<'_, Result<ConsumerBuilder, Error>> {
        Box::pin(async move {
            let mut setup = Setup::new(name)?;
            let builder = self.subscribe(Arc::clone(setup.subscription()));
            let parked =
                self.park_log(&Role::Parked.log_name(setup.subscription()), &mut setup).await?;
            Ok(builder.with_checked_park_log(setup.finish(parked)?))
        })
    }

    procession_core::internal! {
        /// Returns the park log `name` beside this source, unless it may not be created. For the CLI.
        pub async fn park_log(&self, name: &str, setup: &mut Setup) -> Result<Option<Self>, Error> {
            let source = self.info();
            if name == source.name {
                return Err(setup.name_is_taken(name));
            }
            // In this order, because another replica may create the log and park a key in between.
            let past = Past::read(&self.store(), self, setup.subscription()).await?;
            let location = self.url_of(name);
            let log = match self.open_beside(name, |options| options.must_exist()).await {
                Ok(log) => {
                    setup.add(Role::Parked, name);
                    log
                }
                Err(error) if error.kind() == ErrorKind::NotFound => {
                    let command = format!("procession create {}", shell_word(&location));
                    if !setup.may_create(Role::Parked, name, past, &command) {
                        return Ok(None);
                    }
                    let bytes = source.record_bytes_max;
                    let log = self
                        .open_beside(name, |it| {
                            it.record_bytes_max(bytes).retain_for(LETTERS_RETAIN_FOR)
                        })
                        .await?;
                    setup.add_created(Role::Parked, name, past);
                    log
                }
                Err(error) => return Err(error),
            };
            setup.check_content(name, &log).await;
            setup.check_retention(&location, log.cleanup_policy());
            setup.check_size(&log, self);
            Ok(Some(log))
        }
    }

    /// Opens the log `name` beside this one. It creates and migrates nothing. For the removal of a subscription.
    #[cfg(feature = "_internal")]
    #[doc(hidden)]
    pub async fn existing_sibling(&self, name: &str) -> Result<Self, Error> {
        self.open_beside(name, PostgresOptions::keep_schema).await
    }

    /// Deletes this log with its records, which only the owner of the tables may do. For the removal of a subscription.
    #[cfg(feature = "_internal")]
    #[doc(hidden)]
    pub async fn delete(self) -> Result<(), Error> {
        let shared = &self.handle.shared;
        let name = self.info().name.clone();
        let statement = Statement::new("SELECT procession_log_drop($1)").bind(name);
        shared.db.retry(shared.operation("delete"), statement).await.map(drop)
    }

    /// The stored pauses and limits of a subscription. For the CLI.
    #[cfg(feature = "_internal")]
    #[doc(hidden)]
    pub async fn stored_controls(&self, subscription: &str) -> Result<Vec<Control>, Error> {
        let controls = PostgresControls::new(Arc::clone(&self.handle.shared), subscription.into());
        Ok(decode_controls(&controls.load().await?))
    }

    /// Whether `log` is in this log's schema, on the same server.
    pub(crate) fn is_beside(&self, log: &dyn Log) -> bool {
        // A copy of a database, as for staging, has the same identity.
        let server = |log: &Self| {
            let options = log.handle.shared.db.connect_options();
            (options.get_host().to_owned(), options.get_port())
        };
        Self::of(log)
            .is_some_and(|it| it.handle.home == self.handle.home && server(it) == server(self))
    }

    /// The CLI's name for another log of this database, without a password.
    fn url_of(&self, name: &str) -> String {
        let options = self.handle.shared.db.connect_options();
        let encode = |text: &str| {
            url::form_urlencoded::byte_serialize(text.as_bytes())
                .collect::<String>()
                .replace('+', "%20")
        };
        let user = options.get_username();
        let host = match options.get_host() {
            address if address.contains(':') => address.to_owned(),
            name_or_socket => encode(name_or_socket),
        };
        format!(
            "postgres://{}@{host}:{}/{}?log={}",
            encode(user),
            options.get_port(),
            encode(options.get_database().unwrap_or(user)),
            encode(name)
        )
    }
}

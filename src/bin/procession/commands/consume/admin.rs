//! `--admin`: serves the health routes, the metrics and the web page of the consumer.

use std::path::PathBuf;

use procession::admin::{Admin, AdminServer, install_recorder};
use procession::{AnyLog, Handle};

use super::keys::has_seen_tenant;
use super::members;
use crate::commands::token;
use crate::error::CliError;
use crate::output::{info, names};

#[derive(Debug, clap::Args)]
#[command(next_help_heading = "Admin page")]
pub(super) struct AdminArgs {
    /// Serve a web page, health routes and /metrics at this address, such as 127.0.0.1:9464
    ///
    /// Actions, payloads and any address but loopback need a token, from PROCESSION_ADMIN_TOKEN or
    /// --admin-token-file. With a token, only the health routes are open. Port 0 selects a free port.
    #[arg(long, value_name = "ADDR")]
    admin: Option<String>,
    /// Read the token from this file instead of PROCESSION_ADMIN_TOKEN
    #[arg(long, value_name = "FILE", requires = "admin")]
    admin_token_file: Option<PathBuf>,
    /// Accept this host name in requests, besides IP addresses and localhost; can be repeated
    #[arg(long, value_name = "NAME", requires = "admin")]
    admin_host: Vec<String>,
    /// Show and operate the replica with this admin address too; can be repeated
    ///
    /// Give all replicas the same list and token. A name stands for all its addresses.
    #[arg(long, value_name = "HOST:PORT", requires = "admin")]
    admin_peer: Vec<String>,
}

impl AdminArgs {
    /// Call it before the logs are opened, so that their metrics are recorded.
    pub(super) fn record_metrics(&self) -> Result<(), CliError> {
        if self.admin.is_some() {
            install_recorder()?;
        }
        Ok(())
    }

    /// Serves until the result is dropped. `coordinator` lists the members while the consumer is none.
    pub(super) fn serve(
        &self,
        handle: Handle,
        coordinator: Option<AnyLog>,
    ) -> Result<Option<AdminServer>, CliError> {
        let Some(address) = &self.admin else { return Ok(None) };
        let subscription = handle.subscription().to_owned();
        let admin = Admin::new(handle).peers(&self.admin_peer).on_action(|line| info(&line));
        let mut admin = self.admin_host.iter().fold(admin, Admin::allow_host);
        admin = admin.cli_hooks(names::key_format().map(ToString::to_string), has_seen_tenant);
        if let Some(log) = coordinator {
            let list = move || Box::pin(members::list(log.clone(), subscription.clone())) as _;
            admin = admin.cli_members(list);
        }
        if let Some(token) = token::read(self.admin_token_file.as_deref())? {
            admin = admin.token(token);
        }
        let server =
            admin.serve(address).map_err(|error| format!("--admin {address}: cannot {error}"))?;
        info(&format!("admin: {}", server.url()));
        Ok(Some(server))
    }
}

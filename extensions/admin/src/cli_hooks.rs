//! What `procession consume` knows about its keys, and a handle does not.

use axum::{Extension, Json};
use procession_core::GroupKey;
use serde_json::{Value, json};

#[derive(Clone, Debug, Default)]
pub(crate) struct CliHooks {
    pub(crate) key_format: Option<String>,
    pub(crate) seen_tenants: Option<fn(&GroupKey) -> bool>,
}

impl CliHooks {
    /// Whether the tenant has had records, even if none is left.
    pub(crate) fn has_seen(&self, tenant: &GroupKey) -> bool {
        self.seen_tenants.is_some_and(|has_seen| has_seen(tenant))
    }
}

pub(crate) async fn key_format(Extension(hooks): Extension<CliHooks>) -> Json<Value> {
    Json(json!({"key_format": hooks.key_format}))
}

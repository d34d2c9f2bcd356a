//! Decodes Protobuf records through a schema registry. An outage of the registry parks no record.
//!
//! In this folder: `cargo run -- REGISTRY_URL LOG PARK_LOG`, or `cargo test`, which needs no registry.
//! A log is a folder or, with `--features kafka`, `kafka://HOST:PORT/TOPIC`.

#[cfg(test)]
mod tests;

use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use procession::{AnyLog, BoxError, Failure, Policy, Turn};
use prost::Message;
use schema_registry_converter::async_impl::proto_raw::ProtoRawDecoder;
use schema_registry_converter::async_impl::schema_registry::SrSettings;
use schema_registry_converter::error::SRCError;
use schema_registry_converter::schema_registry_common::RawError;

/// The registry's error code for an unknown schema id.
const SCHEMA_NOT_FOUND: u32 = 40403;

/// `message Payment { int64 cents = 1; }`
#[derive(Message)]
struct Payment {
    #[prost(int64, tag = "1")]
    cents: i64,
}

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    let [registry, log, parked] = &Vec::from_iter(std::env::args().skip(1))[..] else {
        return Err("expected three arguments: REGISTRY_URL LOG PARK_LOG".into());
    };
    let settings =
        SrSettings::new_builder(registry.clone()).set_timeout(Duration::from_secs(5)).build()?;
    let decoder = Arc::new(ProtoRawDecoder::new(settings));
    // Plain `subscribe`, because the park log is an argument. `subscribe_for_production` creates its own.
    let consumer = AnyLog::open(log.as_str())
        .await?
        .subscribe("billing")
        .on_exhausted(Policy::park(AnyLog::open(parked.as_str()).await?));
    let handler = move |turn: Turn| {
        let decoder = Arc::clone(&decoder);
        async move {
            println!("{} cents", decode(&decoder, &turn).await?.cents);
            Ok::<_, Failure>(())
        }
    };
    consumer.run(handler).await?;
    Ok(())
}

/// This is no `Codec`, because a codec must do no I/O: its errors are never retried.
async fn decode(decoder: &ProtoRawDecoder, turn: &Turn) -> Result<Payment, Failure> {
    let decoded = decoder.decode(Some(turn.payload())).await.map_err(|error| {
        // The decoder caches most errors, including an HTTP 500. That would outlast the outage, and fail a redrive.
        decoder.remove_errors_from_cache();
        if is_outage(&error) { Failure::unavailable(error) } else { Failure::corrupt(error) }
    })?;
    match decoded {
        Some(it) if *it.full_name == "Payment" => {
            Payment::decode(&it.bytes[..]).map_err(Failure::corrupt)
        }
        _ => Err(Failure::corrupt("the record is not a Payment")),
    }
}

/// `retriable` covers only a failed connection and the statuses 502 and 503.
fn is_outage(error: &SRCError) -> bool {
    match error.source().and_then(|source| source.downcast_ref::<RawError>()) {
        Some(refusal) => refusal.error_code != SCHEMA_NOT_FOUND,
        // The second case is an answer that was cut off, or that came from something other than a registry.
        None => error.retriable || error.error.contains("RawRegisteredSchema"),
    }
}

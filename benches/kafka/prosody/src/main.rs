//! prosody as an arm of `measure.py`: its consumer without middleware, on its in-memory store.
//!
//! It contacts only the broker. The probe server is off, and neither the trace exporter (`initialize_tracing`) nor the
//! telemetry emitter (`spawn_telemetry_emitter`) is started.

use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use pcbench::{Args, Probe};
use prosody::codec::{BinaryCodec, BinaryFormat, BinaryPayload, NoopExtractor};
use prosody::consumer::message::UncommittedMessage;
use prosody::consumer::middleware::CloneProvider;
use prosody::consumer::{
    ConsumerConfiguration, DemandType, EventContext, EventHandler, KeyedStateConfiguration,
    ProsodyConsumer, Uncommitted,
};
use prosody::high_level::config::TriggerStoreConfiguration;
use prosody::telemetry::Telemetry;
use prosody::timers::UncommittedTimer;
use tokio::sync::Semaphore;
use tokio::time::sleep;

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let args = Args::parse(std::env::args().skip(1));
    if !args.client().is_empty() {
        return Err("prosody does not accept Kafka client settings; remove -X".into());
    }
    let probe = Arc::new(Probe::new(&args));
    let concurrency = args.num("concurrency", 100);
    let config = ConsumerConfiguration::builder()
        .bootstrap_servers(vec![args.need("brokers").to_owned()])
        .group_id(args.need("group"))
        .subscribed_topics(vec![args.need("topic").to_owned()])
        .max_uncommitted(args.num("max-uncommitted", concurrency) as usize)
        .probe_port(None::<u16>)
        .mock(false)
        .build()?;
    let handler = Handler {
        probe: Arc::clone(&probe),
        permits: Arc::new(Semaphore::new(concurrency as usize)),
    };
    let consumer = ProsodyConsumer::<BinaryCodec<NoopExtractor, Raw>>::new(
        &config,
        &TriggerStoreConfiguration::InMemory,
        KeyedStateConfiguration::builder().build()?,
        CloneProvider::new(handler),
        Telemetry::new(),
    )
    .await?;
    while !probe.over(&args, "prosody") {
        sleep(Duration::from_millis(2)).await;
    }
    consumer.shutdown().await;
    println!("{}", probe.line("prosody"));
    Ok(())
}

/// Payloads are passed on without parsing.
struct Raw;

impl BinaryFormat for Raw {
    const FORMAT_ID: &'static str = "raw";
}

#[derive(Clone)]
struct Handler {
    probe: Arc<Probe>,
    /// Limits concurrency, which prosody otherwise does in its scheduler middleware.
    permits: Arc<Semaphore>,
}

impl EventHandler for Handler {
    type Payload = BinaryPayload;

    async fn on_message<C>(&self, _: C, message: UncommittedMessage<BinaryPayload>, _: DemandType)
    where
        C: EventContext<Payload = BinaryPayload>,
    {
        let permit = self.permits.acquire().await.expect("the semaphore is never closed");
        let begun = self.probe.begin(&message.payload().bytes);
        match begun.work {
            None => std::future::pending().await,
            Some(work) if work.is_zero() => {}
            Some(work) => sleep(work).await,
        }
        self.probe.end(begun);
        drop(permit);
        message.commit().await;
    }

    async fn on_excise<C>(&self, _: C, message: UncommittedMessage<()>, _: DemandType)
    where
        C: EventContext<Payload = BinaryPayload>,
    {
        message.commit().await;
    }

    async fn on_timer<C, T>(&self, _: C, timer: T, _: DemandType)
    where
        C: EventContext<Payload = BinaryPayload>,
        T: UncommittedTimer,
    {
        timer.commit().await;
    }

    async fn shutdown(self) {}
}

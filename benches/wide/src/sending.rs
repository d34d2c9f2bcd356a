//! The producer and the spool.

use std::collections::VecDeque;
use std::time::Instant;

use anyhow::Result;
use futures::TryFutureExt;
use futures::future::try_join;
use procession::Record;
use procession::producer::Sending;
use procession::spool::Spool;

use crate::bare::Writer;
use crate::input::Item;
use crate::meter::{Meter, Timing};
use crate::site::{Amount, Backend, Case, exceeds};
use crate::{Feature, bare};

pub(crate) const FEATURES: &[Feature] = &[
    Feature::new("send", send, bare::write),
    Feature::new("send_many", send_many, bare::write),
    Feature::new("spool-send", spool_send, bare::write).on(&[Backend::File]),
    Feature::new("spool-forward", spool_forward, bare_forward),
];

fn send(case: &Case) -> Result<Timing> {
    let producer = case.warm_target()?.producer();
    Timing::of(|| case.block_on(send_each(case, |record| producer.send(record))))
}

/// With as many records in flight as the bare loop has on Kafka.
async fn send_each(case: &Case, send: impl Fn(Record) -> Sending) -> Result<()> {
    let mut sent = VecDeque::new();
    for item in case.items(Amount::All) {
        sent.push_back(send(item.record()));
        if sent.len() > 4 * case.size.page()
            && let Some(oldest) = sent.pop_front()
        {
            oldest.await?;
        }
    }
    for sending in sent {
        sending.await?;
    }
    Ok(())
}

fn send_many(case: &Case) -> Result<Timing> {
    let producer = case.warm_target()?.producer();
    Timing::of(|| {
        case.block_on(async {
            for page in case.items(Amount::All).chunks(4 * case.size.page()) {
                for receipt in producer.send_many(page.iter().map(Item::record)).await {
                    receipt?;
                }
            }
            Ok(())
        })
    })
}

fn spool_send(case: &Case) -> Result<Timing> {
    let folder = tempfile::tempdir()?;
    let spool = Spool::open(folder.path().join("spool")).open_blocking()?;
    Timing::of(|| case.block_on(send_each(case, |record| spool.send(record))))
}

fn spool_forward(case: &Case) -> Result<Timing> {
    let (folder, target) = (tempfile::tempdir()?, case.warm_target()?);
    let spool = Spool::open(folder.path().join("spool")).open_blocking()?;
    case.block_on(send_each(case, |record| spool.send(record)))?;
    let (records, log) = (case.items(Amount::All).len(), target.clone());
    let meter = Meter::start(records);
    let handler = spool.handler(move || {
        meter.mark_first();
        std::future::ready(Ok(log.clone()))
    });
    let forward = spool.subscribe().until_end().run(handler).err_into();
    let (_, end): (_, Instant) = case.block_on(try_join(forward, exceeds(&target, records)))?;
    meter.until(end)
}

fn bare_forward(case: &Case) -> Result<Timing> {
    let (folder, mut writer) = (tempfile::tempdir()?, Writer::new(case)?);
    let spool = Spool::open(folder.path().join("spool")).open_blocking()?;
    case.block_on(send_each(case, |record| spool.send(record)))?;
    Timing::of(|| {
        let records = case.items(Amount::All).len();
        bare::for_each_in(case, spool.log(), records, |key, payload| writer.push(key, payload))?;
        writer.flush()
    })
}

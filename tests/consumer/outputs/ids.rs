//! The event ids, headers and partitions of outputs.

use std::collections::HashSet;
use std::num::NonZeroU32;
use std::sync::Arc;

use procession::producer::EVENT_ID_HEADER;
use procession::{
    ConsumerBuilder, Headers, Log, LogInfo, LogUuid, Output, Position, Record, SeekTo, Turn,
};
use procession_memory::{MemoryLog, MemoryStore};

use super::site::{Site, read};
use crate::common::ms;
use crate::support::hooked::Hooked;
use crate::support::round_robin;

fn send(site: &Site, record: Record) {
    site.world.block_on(site.source.producer().send(record)).unwrap();
}

#[test]
fn a_repeat_has_the_same_event_ids_however_its_batches_are_cut() {
    let site = Site::new(round_robin(1, 6));
    let twice = async |turn: Turn| site.copy(&turn).and_then(|()| site.copy(&turn));
    let sorted_ids = |from| {
        let mut ids: Vec<_> = site.sent().into_iter().zip(site.event_ids()).skip(from).collect();
        ids.sort();
        ids
    };
    site.finish(site.builder(), twice).unwrap();
    let first = sorted_ids(0);
    site.world.block_on(site.source.offsets("test").seek(SeekTo::Earliest).execute()).unwrap();
    site.finish(site.builder().batch(4, ms(10)), twice).unwrap();
    assert_eq!(sorted_ids(12), first);

    let other = site.source.subscribe("other").runtime(site.world.clone()).output(&site.output);
    site.finish(other, twice).unwrap();
    assert_eq!(site.event_ids().into_iter().collect::<HashSet<_>>().len(), 24);
}

#[test]
fn the_event_id_is_stable_across_releases() {
    let site = Site::new(round_robin(1, 1));
    send(&site, Record::new("g0", "1").with_header(EVENT_ID_HEADER, "event"));
    let source = Hooked::new(site.source.clone()).on_info(|log| {
        Arc::new(LogInfo { uuid: LogUuid::from_u128(7), ..LogInfo::clone(&log.info()) })
    });
    let builder = ConsumerBuilder::new("test", source, MemoryStore::new());
    let builder = builder.runtime(site.world.clone()).output(&site.output);
    site.finish(builder, async |turn| site.copy(&turn)).unwrap();
    assert_eq!(
        site.event_ids(),
        ["6a2b0e4bcc851707729e70b9e5956221", "78991ea51dafcefcceb4abe5626253d1"]
    );
}

#[test]
fn a_repeated_event_yields_the_same_ids_and_a_forwarded_id_is_replaced() {
    let site = Site::new([]);
    for payload in ["paid", "paid", "shares the id by mistake"] {
        send(&site, Record::new("a", payload).with_header(EVENT_ID_HEADER, "event"));
    }
    let handler = async |turn: Turn| {
        turn.emit(&site.output, turn.record().original())?;
        turn.emit(&site.output, turn.record().original())?;
        turn.emit(&site.output, Record::new("a", "").with_header(EVENT_ID_HEADER, "own"))
    };
    site.finish(site.builder(), handler).unwrap();
    let ids = site.event_ids();
    assert_eq!((&ids[..3], &ids[2][..]), (&ids[3..6], "own"));
    assert_eq!([0, 1, 6, 7].map(|at| &ids[at]).into_iter().collect::<HashSet<_>>().len(), 4);
    // A generated id is marked as such.
    let headers = Vec::from_iter(read(&site.target).iter().map(|it| it.headers().iter().count()));
    assert_eq!(headers, [2, 2, 1].repeat(3));
}

#[test]
fn an_output_continues_the_trace_of_its_source_unless_it_has_its_own() {
    let (site, parent) = (Site::new([]), "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01");
    send(
        &site,
        Record::new("a", "").with_header("traceparent", parent).with_header("tracestate", "a=1"),
    );
    let handler = async |turn: Turn| {
        turn.emit(&site.output, Record::new("a", ""))?;
        turn.emit(&site.output, Record::new("a", "").with_header("traceparent", "own"))
    };
    site.finish(site.builder(), handler).unwrap();
    let sent = read(&site.target);
    let context =
        |at: usize| ["traceparent", "tracestate"].map(|name| sent[at].headers().get(name));
    assert_eq!(context(0), [Some(parent.as_bytes()), Some(b"a=1")]);
    assert_eq!(context(1), [Some(&b"own"[..]), None]);
}

#[test]
fn an_output_goes_to_the_partition_of_its_key_or_else_of_its_source() {
    let (site, wide) = (Site::new(round_robin(1, 5)), MemoryLog::new(64));
    let output = Output::new(wide.clone());
    let handler = async |turn: Turn| {
        turn.emit(&output, Record::from_parts(None, None, Headers::EMPTY, None))?;
        turn.emit(&output, Record::new("other", ""))
    };
    site.finish(site.builder().output(&output), handler).unwrap();
    let mut expected = [0; 64];
    for key in ["g0", "other"] {
        expected
            [wide.info().router.route(key.as_bytes(), NonZeroU32::new(64).unwrap()) as usize] += 5;
    }
    let ends = site.world.block_on(wide.ends(Position::End)).unwrap();
    assert_eq!(ends.iter().map(|end| end.get()).collect::<Vec<_>>(), expected);
}

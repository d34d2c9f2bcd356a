//! The page: the data as numbers and escaped text, between the halves of a fixed document.

use std::collections::HashMap;
use std::fmt::Write;

use super::PARTS_MAX;
use super::collect::{Collector, Kind};
use crate::report::{Report, shown};

const PAGE: &str = include_str!("page.html");
const TITLE: &str = "{{title}}";
const DATA: &str = "{{data}}";

/// Anomalies whose text is in the page.
const ANOMALIES_MAX: usize = 2000;

pub(super) fn page(title: &str, report: &Report, mut collector: Collector) -> String {
    collector.close();
    let mut page = String::with_capacity(PAGE.len() + (1 << 16));
    // Not `replace`: what the history says is never looked through for places to put things.
    let (head, rest) = PAGE.split_once(TITLE).unwrap_or((PAGE, ""));
    let (middle, tail) = rest.split_once(DATA).unwrap_or((rest, ""));
    page.push_str(head);
    escape(&mut page, title);
    page.push_str(middle);
    data(&mut page, title, report, &collector);
    page.push_str(tail);
    page
}

fn data(out: &mut String, title: &str, report: &Report, collector: &Collector) {
    let mut wrong: HashMap<&[u8], usize> = HashMap::new();
    for anomaly in &report.anomalies {
        if let Some(group) = &anomaly.group {
            *wrong.entry(group).or_default() += 1;
        }
    }
    let count = |name: &[u8]| wrong.get(name).copied().unwrap_or(0);
    let mut lanes: Vec<_> = collector.lanes.iter().collect();
    lanes.sort_by_key(|lane| (std::cmp::Reverse((count(&lane.name) > 0, lane.turns)), &lane.name));
    let (mut parts, mut shown_lanes) = (0, 0);
    for lane in &lanes {
        parts += lane.parts.len();
        if parts > PARTS_MAX && shown_lanes > 0 {
            break;
        }
        shown_lanes += 1;
    }

    out.push_str("{\"title\":");
    text(out, title);
    let verdict = report.to_string();
    out.push_str(",\"counts\":");
    text(out, verdict.lines().last().unwrap_or_default());
    let found = report.anomalies.len();
    let (first, last) = (collector.first.unwrap_or(0), collector.last);
    let left_out = lanes.len() - shown_lanes;
    _ = write!(out, ",\"found\":{found},\"first\":{first},\"last\":{last},\"leftOut\":{left_out}");

    out.push_str(",\"lanes\":[");
    let mut index: HashMap<&[u8], usize> = HashMap::new();
    for (at, lane) in lanes[..shown_lanes].iter().enumerate() {
        index.insert(&lane.name, at);
        out.push_str(if at == 0 { "[" } else { ",\n[" });
        text(out, &shown(&lane.name));
        _ = write!(out, ",{},{},[", lane.turns, count(&lane.name));
        // Distances: from the start before, then the length, then the kind.
        let mut before = first;
        for (at, part) in lane.parts.iter().enumerate() {
            let comma = if at == 0 { "" } else { "," };
            let kind = kind(part.kind);
            _ = write!(out, "{comma}{},{},{kind}", part.from - before, part.to - part.from);
            before = part.from;
        }
        out.push_str("]]");
    }
    out.push_str("],\"marks\":[");
    for (at, mark) in collector.marks.iter().enumerate() {
        let comma = if at == 0 { "" } else { "," };
        _ = write!(out, "{comma}[{},\"{}\",", mark.ticket, mark.kind);
        text(out, &mark.text);
        out.push(']');
    }
    out.push_str("],\"anomalies\":[");
    for (at, anomaly) in report.anomalies.iter().take(ANOMALIES_MAX).enumerate() {
        let lane = anomaly.group.as_ref().and_then(|group| index.get(group.as_slice()));
        let lane = lane.map_or(-1, |lane| *lane as i64);
        let comma = if at == 0 { "" } else { "," };
        _ = write!(out, "{comma}[{lane},[");
        for (at, line) in anomaly.lines.iter().enumerate() {
            let comma = if at == 0 { "" } else { "," };
            _ = write!(out, "{comma}{}", collector.tickets.of(*line));
        }
        out.push_str("],");
        text(out, &anomaly.to_string());
        out.push(']');
    }
    out.push_str("]}");
}

const fn kind(kind: Kind) -> u8 {
    match kind {
        Kind::Waiting => 0,
        Kind::Ok => 1,
        Kind::Failed => 2,
        Kind::Cut => 3,
        Kind::BackOff => 4,
        Kind::Parted => 5,
    }
}

/// A JSON text that ends neither the element it stands in nor a line of script.
fn text(out: &mut String, value: &str) {
    out.push('"');
    for c in value.chars() {
        match c {
            '"' | '\\' => out.extend(['\\', c]),
            '<' | '>' | '&' | '\u{2028}' | '\u{2029}' | '\0'..='\u{1f}' => {
                _ = write!(out, "\\u{:04x}", c as u32);
            }
            c => out.push(c),
        }
    }
    out.push('"');
}

fn escape(out: &mut String, value: &str) {
    for c in value.chars() {
        match c {
            '<' => out.push_str("&lt;"),
            '>' => out.push_str("&gt;"),
            '&' => out.push_str("&amp;"),
            c => out.push(c),
        }
    }
}

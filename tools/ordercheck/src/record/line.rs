//! One event to one line: the canonical shape, which is also the one that is read fastest.

use crate::event::{Applied, Committed, Event, Handover, Owner, Parting, Place, Sent, Verdict};
use crate::isolated::Isolated;

/// The optional fields that [`Event`] lacks.
#[derive(Clone, Copy, Default)]
pub(super) struct Optional<'a> {
    pub(super) isolated: Option<&'a Isolated>,
    pub(super) handover: Option<Handover>,
    pub(super) asked: Option<i64>,
}

/// Appends the line of an event, newline and all.
///
/// Fields that have their default are left out (`s` main, `a` 1), except for `p`. A group is text
/// where its bytes are, and hex where they are not.
pub(super) fn write(out: &mut Vec<u8>, ticket: i64, event: &Event, optional: Optional<'_>) {
    let Optional { isolated, handover, asked } = optional;
    let mut line = Line(out);
    line.0.extend_from_slice(b"{\"t\":");
    line.number(ticket);
    line.event(event);
    if let Some(isolated) = isolated {
        line.isolated(isolated);
    }
    if let Some(handover) = handover {
        line.text("handover", if handover == Handover::Running { "running" } else { "expired" });
    }
    if let Some(asked) = asked {
        line.int("asked", asked);
    }
    line.0.extend_from_slice(b"}\n");
}

struct Line<'a>(&'a mut Vec<u8>);

impl Line<'_> {
    fn event(&mut self, event: &Event) {
        match event {
            Event::Send { group, seq, result } => {
                let result = match result {
                    Sent::Ok => "ok",
                    Sent::Fail => "fail",
                    Sent::Unknown => "unknown",
                };
                self.kind("send").group(group).int("seq", *seq).text("res", result);
            }
            Event::Stored { partition, offset, group, seq } => {
                self.kind("stored").int("p", *partition).int("o", *offset).group(group);
                if let Some(seq) = seq {
                    self.int("seq", *seq);
                }
            }
            Event::Own { sub, partition, owner } => {
                self.kind("own").sub(sub).int("p", *partition).owner(owner);
            }
            Event::Drop { sub, partition, owner, drained } => {
                let how = if *drained { "drained" } else { "lost" };
                self.kind("drop").sub(sub).int("p", *partition).owner(owner).text("how", how);
            }
            Event::Begin { place, attempt, owner } => {
                self.kind("begin").place(place).attempt(*attempt).owner(owner);
            }
            Event::End { place, attempt, owner, verdict } => {
                let verdict = match verdict {
                    Verdict::Ok => "ok",
                    Verdict::NotOk(word) => word,
                };
                self.kind("end").place(place).attempt(*attempt).owner(owner).text("v", verdict);
            }
            Event::Effect { place, seq, owner, result } => {
                self.kind("effect").place(place);
                if let Some(seq) = seq {
                    self.int("seq", *seq);
                }
                let result = match result {
                    Applied::Applied => "applied",
                    Applied::Duplicate => "duplicate",
                    Applied::Fenced => "fenced",
                };
                self.owner(owner).text("res", result);
            }
            Event::Part { place, parting, why } => self.part(place, *parting, why),
            Event::Redrive { place } => drop(self.kind("redrive").place(place)),
            Event::Commit { sub, partition, next, done, owner, result } => {
                self.kind("commit").sub(sub).int("p", *partition).int("o", *next).ranges(done);
                let result = match result {
                    Committed::Ok => "ok",
                    Committed::Refused => "refused",
                    Committed::Unknown => "unknown",
                };
                self.owner(owner).text("res", result);
            }
            Event::Reset { sub, partition, offset } => {
                self.kind("reset").sub(sub).int("p", *partition).int("o", *offset);
            }
            Event::Route { group, partition, epoch } => {
                self.kind("route").group(group).int("p", *partition).int("re", *epoch);
            }
            Event::Barrier { group, epoch } => {
                self.kind("barrier").group(group).int("re", *epoch);
            }
            Event::Crash { member } => drop(self.kind("crash").text("m", member)),
            Event::Pause { member } => drop(self.kind("pause").text("m", member)),
            Event::Resume { member } => drop(self.kind("resume").text("m", member)),
            Event::Trim { partition, offset } => {
                self.kind("trim").int("p", *partition).int("o", *offset);
            }
            Event::Finish => drop(self.kind("finish")),
        }
    }

    fn part(&mut self, place: &Place, parting: Parting, why: &str) {
        let kind = match parting {
            Parting::Skip => "skip",
            Parting::Dead => "dead",
            Parting::ParkRecord | Parting::ParkGroup => "park",
        };
        self.kind(kind).place(place).text("why", why);
        if parting == Parting::ParkGroup {
            self.text("scope", "group");
        }
    }

    fn isolated(&mut self, isolated: &Isolated) {
        self.name("isolated").0.extend_from_slice(b"{\"o\":");
        self.number(isolated.next);
        self.ranges(&isolated.done);
        if !isolated.prefix.is_empty() {
            self.text("prefix", &isolated.prefix);
        }
        if isolated.tenants > 0 {
            self.int("tenants", isolated.tenants);
        }
        let cursors = isolated.cursors.iter();
        let cursors: Vec<String> =
            cursors.map(|(hash, next)| format!("{{\"h\":\"{hash:016x}\",\"o\":{next}}}")).collect();
        self.name("cursors").0.extend_from_slice(format!("[{}]}}", cursors.join(",")).as_bytes());
    }

    fn kind(&mut self, kind: &str) -> &mut Self {
        self.text("e", kind)
    }

    fn place(&mut self, place: &Place) -> &mut Self {
        self.sub(&place.sub).int("p", place.partition).int("o", place.offset).group(&place.group)
    }

    fn owner(&mut self, owner: &Owner) -> &mut Self {
        self.text("m", &owner.member).int("ep", owner.epoch)
    }

    fn sub(&mut self, sub: &str) -> &mut Self {
        if sub == "main" { self } else { self.text("s", sub) }
    }

    fn attempt(&mut self, attempt: i64) -> &mut Self {
        if attempt == 1 { self } else { self.int("a", attempt) }
    }

    fn group(&mut self, group: &[u8]) -> &mut Self {
        if let Ok(text) = str::from_utf8(group) {
            return self.text("g", text);
        }
        self.name("g").0.extend_from_slice(b"{\"hex\":\"");
        for byte in group {
            self.0.extend([DIGITS[usize::from(byte >> 4)], DIGITS[usize::from(byte & 15)]]);
        }
        self.0.extend_from_slice(b"\"}");
        self
    }

    fn ranges(&mut self, ranges: &[(i64, i64)]) -> &mut Self {
        self.name("done").0.push(b'[');
        for (at, (from, to)) in ranges.iter().enumerate() {
            self.0.extend_from_slice(if at == 0 { b"[" } else { b",[" });
            self.number(*from);
            self.0.push(b',');
            self.number(*to);
            self.0.push(b']');
        }
        self.0.push(b']');
        self
    }

    fn int(&mut self, name: &str, value: i64) -> &mut Self {
        self.name(name).number(value);
        self
    }

    fn text(&mut self, name: &str, value: &str) -> &mut Self {
        self.name(name).0.push(b'"');
        for byte in value.bytes() {
            match byte {
                b'"' | b'\\' => self.0.extend([b'\\', byte]),
                0..0x20 => {
                    let (high, low) = (usize::from(byte >> 4), usize::from(byte & 15));
                    self.0.extend([b'\\', b'u', b'0', b'0', DIGITS[high], DIGITS[low]]);
                }
                _ => self.0.push(byte),
            }
        }
        self.0.push(b'"');
        self
    }

    fn name(&mut self, name: &str) -> &mut Self {
        self.0.extend_from_slice(b",\"");
        self.0.extend_from_slice(name.as_bytes());
        self.0.extend_from_slice(b"\":");
        self
    }

    fn number(&mut self, value: i64) {
        let mut digits = [0; 20];
        let mut at = digits.len();
        let mut rest = value.unsigned_abs();
        loop {
            at -= 1;
            digits[at] = b'0' + (rest % 10) as u8;
            rest /= 10;
            if rest == 0 {
                break;
            }
        }
        if value < 0 {
            self.0.push(b'-');
        }
        self.0.extend_from_slice(&digits[at..]);
    }
}

const DIGITS: &[u8; 16] = b"0123456789abcdef";

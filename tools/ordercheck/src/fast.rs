//! The plain shape of a line, read without a tree of values.
//!
//! Plain is: no space between the tokens, each field once and of those the format knows, integers
//! of up to 18 digits, texts without escapes. Whatever is not, and whatever is wrong, is left to
//! [`parse`](crate::parse), which alone decides what is malformed.

use crate::event::{Applied, Committed, Event, Owner, Parting, Place, Seen, Sent, Verdict};

/// The ticket and the event of a plain line; `None` where somebody slower must look.
pub(crate) fn read(line: &str) -> Option<(i64, Seen<'_>)> {
    let mut fields = Fields::default();
    let mut cursor = Cursor { line, at: 0 };
    cursor.take(b'{')?;
    loop {
        cursor.field(&mut fields)?;
        match cursor.next()? {
            b',' => {}
            b'}' if cursor.at == line.len() => break,
            _ => return None,
        }
    }
    Some((fields.t?, fields.event()?))
}

#[derive(Default)]
struct Fields<'a> {
    t: Option<i64>,
    p: Option<i64>,
    o: Option<i64>,
    a: Option<i64>,
    ep: Option<i64>,
    re: Option<i64>,
    seq: Option<i64>,
    e: Option<&'a str>,
    s: Option<&'a str>,
    g: Option<&'a str>,
    m: Option<&'a str>,
    v: Option<&'a str>,
    res: Option<&'a str>,
    how: Option<&'a str>,
    why: Option<&'a str>,
    scope: Option<&'a str>,
    done: Option<Vec<(i64, i64)>>,
}

struct Cursor<'a> {
    line: &'a str,
    at: usize,
}

impl<'a> Cursor<'a> {
    fn field(&mut self, fields: &mut Fields<'a>) -> Option<()> {
        self.take(b'"')?;
        let name = self.text()?;
        self.take(b':')?;
        match name {
            "t" => once(&mut fields.t, self.int()?),
            "p" => once(&mut fields.p, self.int()?),
            "o" => once(&mut fields.o, self.int()?),
            "a" => once(&mut fields.a, self.int()?),
            "ep" => once(&mut fields.ep, self.int()?),
            "re" => once(&mut fields.re, self.int()?),
            "seq" => once(&mut fields.seq, self.int()?),
            "done" => once(&mut fields.done, self.ranges()?),
            name => {
                let field = match name {
                    "e" => &mut fields.e,
                    "s" => &mut fields.s,
                    "g" => &mut fields.g,
                    "m" => &mut fields.m,
                    "v" => &mut fields.v,
                    "res" => &mut fields.res,
                    "how" => &mut fields.how,
                    "why" => &mut fields.why,
                    "scope" => &mut fields.scope,
                    _ => return None,
                };
                self.take(b'"')?;
                once(field, self.text()?)
            }
        }
    }

    #[inline]
    fn next(&mut self) -> Option<u8> {
        let byte = self.line.as_bytes().get(self.at).copied();
        self.at += 1;
        byte
    }

    #[inline]
    fn take(&mut self, expected: u8) -> Option<()> {
        (self.next()? == expected).then_some(())
    }

    /// Up to the closing quote, which is taken too.
    #[inline]
    fn text(&mut self) -> Option<&'a str> {
        let from = self.at;
        loop {
            match self.next()? {
                b'"' => return self.line.get(from..self.at - 1),
                b'\\' | 0..0x20 => return None,
                _ => {}
            }
        }
    }

    #[inline]
    fn int(&mut self) -> Option<i64> {
        let bytes = self.line.as_bytes();
        let negative = bytes.get(self.at) == Some(&b'-');
        let from = self.at + usize::from(negative);
        let mut value = 0_i64;
        let mut at = from;
        while let Some(digit) = bytes.get(at).map(|byte| byte.wrapping_sub(b'0'))
            && digit < 10
        {
            // Wraps only beyond 18 digits, which are refused below.
            value = value.wrapping_mul(10).wrapping_add(i64::from(digit));
            at += 1;
        }
        // JSON knows no leading zeros, and `-0` is no integer there.
        let zero = bytes.get(from) == Some(&b'0') && (at - from > 1 || negative);
        if zero || !(1..=18).contains(&(at - from)) {
            return None;
        }
        self.at = at;
        Some(if negative { -value } else { value })
    }

    /// Ranges in order; any others are for the slow reader to name.
    fn ranges(&mut self) -> Option<Vec<(i64, i64)>> {
        let mut ranges: Vec<(i64, i64)> = Vec::new();
        self.take(b'[')?;
        if self.line.as_bytes().get(self.at) == Some(&b']') {
            self.at += 1;
            return Some(ranges);
        }
        loop {
            self.take(b'[')?;
            let from = self.int()?;
            self.take(b',')?;
            let to = self.int()?;
            self.take(b']')?;
            if from >= to || ranges.last().is_some_and(|(_, before)| from <= *before) {
                return None;
            }
            ranges.push((from, to));
            match self.next()? {
                b',' => {}
                b']' => return Some(ranges),
                _ => return None,
            }
        }
    }
}

#[inline]
fn once<T>(field: &mut Option<T>, value: T) -> Option<()> {
    field.replace(value).is_none().then_some(())
}

impl<'a> Fields<'a> {
    fn event(self) -> Option<Seen<'a>> {
        Some(match self.e? {
            "send" => Event::Send {
                group: self.group()?,
                seq: self.seq?,
                result: match self.res? {
                    "ok" => Sent::Ok,
                    "fail" => Sent::Fail,
                    "unknown" => Sent::Unknown,
                    _ => return None,
                },
            },
            "stored" => Event::Stored {
                partition: self.partition(),
                offset: self.o?,
                group: self.group()?,
                seq: self.seq,
            },
            "own" => {
                Event::Own { sub: self.sub(), partition: self.partition(), owner: self.owner()? }
            }
            "drop" => Event::Drop {
                sub: self.sub(),
                partition: self.partition(),
                owner: self.owner()?,
                drained: match self.how? {
                    "drained" => true,
                    "lost" => false,
                    _ => return None,
                },
            },
            "begin" => Event::Begin {
                place: self.place()?,
                attempt: self.a.unwrap_or(1),
                owner: self.owner()?,
            },
            "end" => Event::End {
                place: self.place()?,
                attempt: self.a.unwrap_or(1),
                owner: self.owner()?,
                verdict: Verdict::named(self.v?)?,
            },
            "effect" => Event::Effect {
                place: self.place()?,
                seq: self.seq,
                owner: self.owner()?,
                result: match self.res? {
                    "applied" => Applied::Applied,
                    "duplicate" => Applied::Duplicate,
                    "fenced" => Applied::Fenced,
                    _ => return None,
                },
            },
            "skip" => self.part(Parting::Skip)?,
            "dead" => self.part(Parting::Dead)?,
            "park" => match self.scope {
                None | Some("record") => self.part(Parting::ParkRecord)?,
                Some("group") => self.part(Parting::ParkGroup)?,
                Some(_) => return None,
            },
            "redrive" => Event::Redrive { place: self.place()? },
            "commit" => self.commit()?,
            "reset" => {
                Event::Reset { sub: self.sub(), partition: self.partition(), offset: self.o? }
            }
            "route" => {
                Event::Route { group: self.group()?, partition: self.partition(), epoch: self.re? }
            }
            "barrier" => Event::Barrier { group: self.group()?, epoch: self.re? },
            "crash" => Event::Crash { member: self.m? },
            "pause" => Event::Pause { member: self.m? },
            "resume" => Event::Resume { member: self.m? },
            "trim" => Event::Trim { partition: self.partition(), offset: self.o? },
            "finish" => Event::Finish,
            _ => return None,
        })
    }

    fn commit(self) -> Option<Seen<'a>> {
        let (sub, partition, next) = (self.sub(), self.partition(), self.o?);
        let owner = self.owner()?;
        let result = match self.res? {
            "ok" => Committed::Ok,
            "refused" => Committed::Refused,
            "unknown" => Committed::Unknown,
            _ => return None,
        };
        let done = self.done?;
        let above = done.first().is_none_or(|(from, _)| next <= *from);
        above.then_some(Event::Commit { sub, partition, next, done, owner, result })
    }

    fn part(&self, parting: Parting) -> Option<Seen<'a>> {
        Some(Event::Part { place: self.place()?, parting, why: self.why? })
    }

    fn place(&self) -> Option<Place<&'a str, &'a [u8]>> {
        let (sub, partition) = (self.sub(), self.partition());
        Some(Place { sub, partition, offset: self.o?, group: self.group()? })
    }

    fn owner(&self) -> Option<Owner<&'a str>> {
        Some(Owner { member: self.m?, epoch: self.ep? })
    }

    fn group(&self) -> Option<&'a [u8]> {
        self.g.map(str::as_bytes)
    }

    fn sub(&self) -> &'a str {
        self.s.unwrap_or("main")
    }

    fn partition(&self) -> i64 {
        self.p.unwrap_or(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::parse::parse_slowly;

    /// Whatever is read fast is what the slow reader reads; a mutation is at most left to it.
    #[test]
    fn a_plain_line_is_read_as_the_slow_reader_reads_it() {
        let lines = [
            r#"{"t":1,"e":"send","g":"a","seq":0,"res":"ok"}"#,
            r#"{"t":2,"e":"stored","p":3,"o":-7,"g":"ä","seq":12}"#,
            r#"{"t":3,"e":"own","s":"x","p":1,"m":"m1","ep":4}"#,
            r#"{"t":4,"e":"drop","p":1,"m":"m1","ep":4,"how":"drained"}"#,
            r#"{"t":5,"e":"begin","s":"x","p":1,"o":7,"g":"a","a":2,"m":"m1","ep":4}"#,
            r#"{"t":6,"e":"end","o":7,"g":"a","m":"m1","ep":4,"v":"timeout"}"#,
            r#"{"t":7,"e":"effect","o":7,"g":"a","seq":1,"m":"m1","ep":4,"res":"fenced"}"#,
            r#"{"t":8,"e":"park","o":7,"g":"a","why":"w","scope":"group"}"#,
            r#"{"t":9,"e":"commit","o":7,"done":[[8,9],[10,12]],"m":"m1","ep":4,"res":"ok"}"#,
            r#"{"t":10,"e":"route","g":"a","p":1,"re":2}"#,
            r#"{"t":11,"e":"crash","m":"m1"}"#,
            r#"{"t":12,"e":"finish"}"#,
        ];
        let seed = fastrand::u64(..);
        println!("seed {seed}");
        let mut rng = fastrand::Rng::with_seed(seed);
        let pieces =
            ["\"", ",", "0", "-", "9", "}", "{", "[", "]", "\\", " ", "p", "\":", "1.5", ""];
        let (mut fast, mut refused) = (0, 0);
        for line in lines {
            assert!(read(line).is_some(), "{line}");
            for _ in 0..4000 {
                let mut text = line.to_owned();
                for _ in 0..rng.usize(..3) {
                    let mut at = rng.usize(..text.len());
                    while !text.is_char_boundary(at) {
                        at -= 1;
                    }
                    let end = (at + rng.usize(..3)).min(text.len());
                    if text.is_char_boundary(end) {
                        text.replace_range(at..end, pieces[rng.usize(..pieces.len())]);
                    }
                }
                let slow = parse_slowly(1, &text);
                refused += u32::from(slow.is_err());
                if let Some((ticket, event)) = read(&text) {
                    fast += 1;
                    assert_eq!(slow, Ok((ticket, event.owned(), None)), "{text}");
                }
            }
        }
        assert!(fast > 10_000 && refused > 10_000, "{fast} {refused}");
    }
}

//! Random histories of up to a dozen events, in which rare combinations are frequent.

use fastrand::Rng;

pub(super) struct Generator(pub(super) Rng);

impl Generator {
    fn roll(&mut self, sides: u64) -> u64 {
        self.0.u64(..sides)
    }

    fn pick<T: Copy>(&mut self, of: &[T]) -> T {
        of[self.0.usize(..of.len())]
    }

    /// The events, in the shorthand of `support::lines`.
    pub(super) fn history(&mut self) -> Vec<String> {
        let groups = [["a", "a", "b"], ["a", "b", "a"]];
        let partitions = 1 + self.roll(2);
        let mut stored = [0_u64, 0];
        let mut events = Vec::new();
        let mut open: Vec<String> = Vec::new();
        let setup = self.roll(5);
        let length = setup + 1 + self.roll(6);
        // A few kinds a history, so that those that need each other meet.
        let kinds: Vec<u64> = (0..4).map(|_| self.roll(26)).chain([3, 8]).collect();
        let mut epoch = 0;
        for step in 0..length {
            let p = self.roll(partitions) as usize;
            let kind = if step < setup { 0 } else { self.pick(&kinds) };
            let o = self.roll(3);
            let strange = self.roll(20) == 0 && (2..12).contains(&kind);
            let g = if strange { "b" } else { groups[p][o as usize] };
            let sub = if self.roll(8) == 0 { " s=t" } else { "" };
            let by = self.pick(&["m=x ep=1", "m=x ep=2", "m=y ep=2", "m=y ep=3"]);
            let place = format!("p={p} o={o} g={g}{sub}");
            if step == setup && self.roll(4) == 0 {
                events.push("dead p=0 o=0 g=a why=w".to_owned());
            }
            if step == setup && self.roll(6) == 0 {
                events.extend((0..2).map(|seq| format!("send g=a seq={seq} res=ok")));
            }
            if step == setup && self.roll(8) == 0 {
                open.push("p=0 o=0 g=a m=x ep=1".to_owned());
                events.push("begin p=0 o=0 g=a m=x ep=1".to_owned());
                events.push("drop p=0 m=x ep=1 how=drained handover=running".to_owned());
                events.push("own p=0 m=y ep=2".to_owned());
            }
            if step >= setup && self.roll(8) == 0 {
                let what = self.pick(&["pause", "pause", "resume"]);
                events.push(format!("{what} m={}", self.pick(&["x", "x", "y"])));
            }
            events.push(match kind {
                0 | 1 if stored[p] < 3 => {
                    let g = groups[p][stored[p] as usize];
                    stored[p] += 1;
                    let seq = self.roll(4);
                    let seq = if seq < 3 { format!(" seq={seq}") } else { String::new() };
                    format!("stored p={p} o={} g={g}{seq}", stored[p] - 1)
                }
                // Once more, perhaps with another seq.
                25 if o < stored[p] => format!("stored p={p} o={o} g={g} seq={}", self.roll(3)),
                2..=6 => {
                    let turn = format!("{place} {by} a={}", 1 + self.roll(2));
                    open.push(turn.clone());
                    format!("begin {turn}")
                }
                7..=9 if !open.is_empty() => {
                    let turn = open.swap_remove(self.roll(open.len() as u64) as usize);
                    format!("end {turn} v={}", self.pick(&["ok", "ok", "transient"]))
                }
                10 | 11 => format!(
                    "effect {place} {by} res={}",
                    self.pick(&["applied", "applied", "fenced"])
                ),
                12 => format!("{} {place} why=w", self.pick(&["skip", "dead"])),
                13 => format!("park {place} why=w scope={}", self.pick(&["group", "record"])),
                14 => format!("redrive {place}"),
                15 | 16 => {
                    let done = self.pick(&["[]", "[]", "[[4,5]]", "[[3,4]]"]);
                    let result = self.pick(&["ok", "ok", "unknown", "refused"]);
                    format!("commit p={p}{sub} {by} o={o} done={done} res={result}")
                }
                17 => format!("reset p={p}{sub} o={}", self.roll(4)),
                18 => format!("trim p={p} o={}", self.roll(3)),
                19 => {
                    epoch += 1;
                    // It may fall back, which a sound product never does.
                    let epoch = if self.roll(4) == 0 { self.roll(epoch) } else { epoch };
                    format!("{} g=a p={p} re={epoch}", self.pick(&["route", "route", "barrier"]))
                }
                20 => {
                    let member = self.pick(&["x", "y"]);
                    open.retain(|turn| !turn.contains(&format!("m={member} ")));
                    format!("crash m={member}")
                }
                21 => format!(
                    "send g={g} seq={} res={}",
                    self.roll(3),
                    self.pick(&["ok", "fail", "unknown"])
                ),
                22 => {
                    let handover = self.pick(&["", "", " handover=running", " handover=expired"]);
                    format!(
                        "drop p={p}{sub} {by} how={}{handover}",
                        self.pick(&["drained", "lost"])
                    )
                }
                23 => "finish".to_owned(),
                _ => format!("own p={p}{sub} {by}"),
            });
        }
        if self.roll(2) == 0 {
            events.push("finish".to_owned());
        }
        events
    }
}

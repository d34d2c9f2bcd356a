//! Whether somebody should be told that a member has nothing to do: a state machine.

use std::time::{Duration, Instant};

use procession_core::Event;

/// What the group has given us, where that is nothing.
#[derive(Debug)]
pub(super) enum Idle {
    /// It has not answered since then.
    Joins(Instant),
    /// Its answer was that there is nothing. Under the cooperative protocol that is the first answer to whoever
    /// joins: others have to let go of something before, and then there is a second one.
    Spare(Instant),
    /// There is something, or it was told.
    No,
}

impl Idle {
    /// What to tell, if it has been so for long: once. Others may take `drain` to let go of something.
    pub(super) fn news(
        &mut self,
        now: Instant,
        session: Duration,
        drain: Duration,
    ) -> Option<Event> {
        let news = match self {
            Self::Joins(since) if now.duration_since(*since) >= session / 8 => {
                Event::Waits(format!(
                    "no partitions are assigned yet; other members are still draining, a \
                     killed member's session (`session.timeout.ms`, {session:?}) has not \
                     expired, or the group coordinator is not responding"
                ))
            }
            Self::Spare(since) if now.duration_since(*since) >= drain + session / 4 => {
                Event::Assigned(Vec::new())
            }
            _ => return None,
        };
        *self = Self::No;
        Some(news)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_joins_is_not_told_that_there_is_nothing_before_others_could_let_go_of_something() {
        let (session, begun) = (Duration::from_secs(40), Instant::now());
        let at = |seconds| begun + Duration::from_secs(seconds);
        let drain = Duration::from_secs(30);
        let mut idle = Idle::Joins(begun);
        assert!(idle.news(at(4), session, drain).is_none());
        assert!(
            matches!(idle.news(at(5), session, drain), Some(Event::Waits(why)) if why.contains("40s"))
        );
        assert!(idle.news(at(60), session, drain).is_none(), "told once");
        idle = Idle::Spare(at(60));
        assert!(idle.news(at(99), session, drain).is_none());
        assert!(
            matches!(idle.news(at(100), session, drain), Some(Event::Assigned(none)) if none.is_empty())
        );
        assert!(idle.news(at(999), session, drain).is_none(), "told once");
    }
}

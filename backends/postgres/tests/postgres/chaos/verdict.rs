//! Compares the effects with the committed records, without reading the log.

use std::collections::{HashMap, HashSet};
use std::fmt;

use sqlx::PgPool;

/// A key and a token.
pub(super) type Row = (i64, i64);

#[derive(Debug, Default, PartialEq)]
pub(super) struct Verdict {
    lost: usize,
    duplicated: usize,
    /// Effects that follow that of a later record of their key.
    reordered: usize,
    /// Effects of records that were never committed.
    uncommitted: usize,
}

impl Verdict {
    pub(super) async fn read(pool: &PgPool) -> Self {
        let rows = async |sql| sqlx::query_as(sql).fetch_all(pool).await.unwrap();
        let applied = rows("SELECT key, token FROM applied ORDER BY position").await;
        Self::of(&rows("SELECT key, token FROM sent ORDER BY position").await, &applied)
    }

    fn of(sent: &[Row], applied: &[Row]) -> Self {
        let positions: HashMap<_, usize> = sent.iter().zip(0..).collect();
        let (mut verdict, mut seen, mut reached) =
            (Self::default(), HashSet::new(), HashMap::new());
        for row @ (key, _) in applied {
            let reached = reached.entry(key).or_insert(0);
            match positions.get(row) {
                None => verdict.uncommitted += 1,
                Some(position) if !seen.insert(position) => verdict.duplicated += 1,
                Some(position) if position < reached => verdict.reordered += 1,
                Some(position) => *reached = *position,
            }
        }
        Self { lost: sent.len() - seen.len(), ..verdict }
    }
}

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { lost, duplicated, reordered, uncommitted } = self;
        write!(
            f,
            "lost={lost} duplicated={duplicated} reordered={reordered} uncommitted={uncommitted}"
        )
    }
}

#[test]
fn the_verdict_counts_each_kind_of_anomaly() {
    let [first, other, second, rolled_back] = [(1, 30), (2, 20), (1, 10), (1, 40)];
    let counts = |applied: &[Row]| {
        let it = Verdict::of(&[first, other, second], applied);
        [it.lost, it.duplicated, it.reordered, it.uncommitted]
    };
    assert_eq!(counts(&[other, first, second]), [0, 0, 0, 0]);
    assert_eq!(counts(&[other, second]), [1, 0, 0, 0]);
    assert_eq!(counts(&[first, other, second, first]), [0, 1, 0, 0]);
    assert_eq!(counts(&[second, other, first]), [0, 0, 1, 0]);
    assert_eq!(counts(&[first, rolled_back, other, second]), [0, 0, 0, 1]);
}

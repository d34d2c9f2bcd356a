//! Makes the records of a case.

use std::collections::HashMap;
use std::io::Write;

use anyhow::{Context, Result};
use bytes::Bytes;
use procession::Record;
use rand::distr::{Alphanumeric, SampleString};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use rand_distr::Zipf;

const PERMITS: &str = include_str!("../../../examples/data/permits.csv");
const ZIPF_KEYS: f64 = 10_000.;
const TENANTS: usize = 300;
/// The first number with seven digits. It is added to each number, so that they have fixed places in a payload.
const BASE: usize = 1_000_000;

#[derive(Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Keys {
    One,
    /// 10,000 keys, with an exponent of 0.99
    Zipf,
    /// The cases of the permit events, repeated with new ids
    Permits,
}

#[derive(Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Size {
    /// 100 bytes
    Small,
    /// 100,000 bytes
    Large,
}

#[derive(Clone)]
pub(crate) struct Item {
    /// `TENANT/ID`
    pub(crate) key: Bytes,
    /// A line of JSON, without its end.
    pub(crate) payload: Bytes,
}

impl Item {
    pub(crate) fn record(&self) -> Record {
        Record::new(self.key.clone(), self.payload.clone())
    }
}

impl Size {
    pub(crate) const fn bytes(self) -> usize {
        match self {
            Self::Small => 100,
            Self::Large => 100_000,
        }
    }

    /// How many records a loop reads or writes at once.
    pub(crate) const fn page(self) -> usize {
        match self {
            Self::Small => 4096,
            Self::Large => 64,
        }
    }
}

pub(crate) fn items(keys: Keys, size: Size, count: usize) -> Result<Vec<Item>> {
    let mut random = StdRng::seed_from_u64(1);
    let ids: Vec<usize> = match keys {
        Keys::One => vec![0; count],
        Keys::Zipf => {
            let zipf = Zipf::new(ZIPF_KEYS, 0.99)?;
            (0..count).map(|_| random.sample(zipf) as usize).collect()
        }
        Keys::Permits => {
            let cases = || PERMITS.lines().skip(1).map(|line| line.split(',').next());
            let events = (0..).flat_map(|round| cases().map(move |case| (round, case)));
            let mut ids = HashMap::new();
            let id = |case| {
                let next = ids.len();
                *ids.entry(case).or_insert(next)
            };
            events.take(count).map(id).collect()
        }
    };
    // Random text, so that compression saves little.
    let text = Alphanumeric.sample_string(&mut random, 4 << 20);
    let item = |(number, id)| {
        let key = format!("t{}/{id}", id % TENANTS);
        let mut payload = Vec::with_capacity(size.bytes());
        write!(payload, r#"{{"n":{},"id":{},"key":"{key}","text":""#, BASE + number, BASE + id)?;
        let length = size.bytes() - payload.len() - 2;
        let from = random.random_range(0..text.len() - length);
        write!(payload, r#"{}"}}"#, &text[from..from + length])?;
        Ok(Item { key: key.into(), payload: payload.into() })
    };
    ids.into_iter().enumerate().map(item).collect()
}

/// The number of a record and the id of its key.
pub(crate) fn numbers(payload: &[u8]) -> Result<(usize, usize)> {
    let at = |from: usize| -> Result<usize> {
        let digits = payload.get(from..from + 7).context("the payload is cut")?;
        Ok(str::from_utf8(digits)?.parse::<usize>()? - BASE)
    };
    Ok((at(5)?, at(18)?))
}

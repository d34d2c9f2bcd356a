//! A mutation fuzzer that runs as a unit test, so that it reaches private parsers on stable Rust.
//!
//! ```
//! use procession_fuzz::Fuzzer;
//!
//! /// A checksum byte, then text.
//! fn decode(bytes: &[u8]) -> Option<&str> {
//!     let (sum, text) = bytes.split_first()?;
//!     std::str::from_utf8(text).ok().filter(|_| *sum == checksum(text))
//! }
//! fn encode(text: &str) -> Vec<u8> {
//!     [&[checksum(text.as_bytes())], text.as_bytes()].concat()
//! }
//! fn checksum(bytes: &[u8]) -> u8 {
//!     bytes.iter().fold(0, |sum, byte| sum ^ byte)
//! }
//!
//! Fuzzer::new([encode("order"), encode("größe")])
//!     .repair(|bytes| {
//!         if let Some((sum, text)) = bytes.split_first_mut() {
//!             *sum = checksum(text);
//!         }
//!     })
//!     .run(|input| {
//!         let Some(text) = decode(input) else { return false };
//!         assert_eq!(encode(text), input);
//!         true
//!     });
//! ```
//!
//! By default a test runs 2,000 inputs from seed 0. `PROCESSION_FUZZ_SEED` sets the seed, and
//! `PROCESSION_FUZZ_SECONDS` runs further inputs until that time has passed. `scripts/soak fuzz`
//! sets both for every test named `fuzz_*`.
//!
//! This crate sets the global allocator of each test binary that uses it.

mod memory;
mod mutate;

use std::fmt;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use fastrand::Rng;

/// Accepted inputs that are kept for further mutation. A new one replaces a random one.
const POOL_MAX: usize = 64;
/// The minimum share of accepted inputs, and of refused ones.
const SHARE_MIN_PERCENT: u64 = 5;
const POLL: Duration = Duration::from_millis(50);

type Repair = Box<dyn Fn(&mut Vec<u8>) + Send>;

/// Mutates valid encodings and passes them to a parser.
#[must_use = "call `run`"]
pub struct Fuzzer {
    valid: Vec<Vec<u8>>,
    repair: Repair,
    cases: u64,
    memory_base: usize,
    memory_factor: usize,
    timeout: Duration,
}

impl Fuzzer {
    /// Starts from `valid` encodings. The parser must accept each of them.
    pub fn new(valid: impl IntoIterator<Item = impl Into<Vec<u8>>>) -> Self {
        Self {
            valid: valid.into_iter().map(Into::into).collect(),
            repair: Box::new(|_| {}),
            cases: 2000,
            memory_base: 64 << 10,
            memory_factor: 64,
            timeout: Duration::from_secs(30),
        }
    }

    /// Sets the function that recomputes checksums after a mutation. It receives inputs of any
    /// length. One input in eight is not repaired, so that the checksum is tested too.
    pub fn repair(mut self, repair: impl Fn(&mut Vec<u8>) + Send + 'static) -> Self {
        self.repair = Box::new(repair);
        self
    }

    /// Sets the minimum number of inputs. The default is 2,000; lower it for a slow parser.
    pub const fn cases(mut self, cases: u64) -> Self {
        self.cases = cases;
        self
    }

    /// Limits the heap memory that one check holds at a time to `base` bytes plus `factor` times
    /// the input's length. The default is 64 KiB plus 64 times. Other threads are not counted.
    pub const fn memory(mut self, base: usize, factor: usize) -> Self {
        (self.memory_base, self.memory_factor) = (base, factor);
        self
    }

    /// Calls `check` with each input and prints the counts. `check` asserts the properties of
    /// what the parser returns, and returns whether the parser accepted the input.
    ///
    /// # Panics
    /// With the seed and the input, if `check` panics, exceeds the memory limit, takes more than
    /// 30 s or refuses a valid encoding. Also if under 5 % of the inputs were accepted, or under
    /// 5 % were refused: the mutations then do not exercise the parser.
    pub fn run(self, check: impl FnMut(&[u8]) -> bool + Send + 'static) {
        let seed = variable("PROCESSION_FUZZ_SEED");
        let duration = Duration::from_secs(variable("PROCESSION_FUZZ_SECONDS"));
        let name = std::thread::current().name().unwrap_or_default().to_owned();
        let timeout = self.timeout;
        // Leaked, because a worker that hangs outlives this call.
        let shared: &'static Shared = Box::leak(Box::default());
        let (sender, receiver) = mpsc::channel();
        std::thread::spawn(move || sender.send(self.work(seed, duration, shared, check)));

        let (mut number, mut since) = (0, Instant::now());
        let failure = loop {
            match receiver.recv_timeout(POLL) {
                Ok(Counts { accepted, refused }) => {
                    let counts = format!("seed={seed} accepted={accepted} refused={refused}");
                    println!("{name}: {counts}");
                    assert!(
                        accepted.min(refused) * 100 >= (accepted + refused) * SHARE_MIN_PERCENT,
                        "the mutations do not exercise the parser ({counts}); check `repair`"
                    );
                    return;
                }
                Err(RecvTimeoutError::Disconnected) => break "panicked".to_owned(),
                Err(RecvTimeoutError::Timeout) => {}
            }
            let requested = shared.excess_bytes.load(Ordering::Relaxed);
            if requested > 0 {
                break format!("requested {requested} bytes of memory");
            }
            let current = shared.case().number;
            if current != number {
                (number, since) = (current, Instant::now());
            } else if since.elapsed() > timeout {
                break format!("did not return within {timeout:?}");
            }
        };
        let Case { number, input } = shared.case().clone();
        panic!(
            "{name} {failure} in case {number} of PROCESSION_FUZZ_SEED={seed}; the input has {} \
             bytes:\nb\"{}\"",
            input.len(),
            input.escape_ascii()
        );
    }

    fn work(
        self,
        seed: u64,
        duration: Duration,
        shared: &'static Shared,
        mut check: impl FnMut(&[u8]) -> bool,
    ) -> Counts {
        let mut accepts = |input: &[u8]| {
            shared.begin(input);
            let bytes_max = self.memory_base + self.memory_factor * input.len();
            let _limit = memory::Limit::set(bytes_max, &shared.excess_bytes);
            check(input)
        };
        for input in &self.valid {
            assert!(accepts(input), "the parser refuses a valid encoding");
        }
        let (mut rng, started) = (Rng::with_seed(seed), Instant::now());
        let (mut pool, mut counts) = (self.valid.clone(), Counts::default());
        // Repeated splices would otherwise grow the inputs without limit.
        let length_max = 2 * self.valid.iter().map(Vec::len).max().unwrap_or(0) + 64;
        while counts.accepted + counts.refused < self.cases || started.elapsed() < duration {
            let parents = if rng.bool() { &self.valid } else { &pool };
            let parent = &parents[rng.usize(..parents.len())];
            let mut input = parent.clone();
            mutate::mutate(&mut rng, &mut input, &self.valid);
            if rng.u8(..8) > 0 {
                (self.repair)(&mut input);
            }
            if input == *parent {
                continue;
            }
            if !accepts(&input) {
                counts.refused += 1;
                continue;
            }
            counts.accepted += 1;
            if input.len() <= length_max {
                pool.push(input);
            }
            if pool.len() > POOL_MAX {
                pool.swap_remove(rng.usize(..POOL_MAX));
            }
        }
        counts
    }
}

impl fmt::Debug for Fuzzer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Fuzzer").field("cases", &self.cases).finish_non_exhaustive()
    }
}

#[derive(Default)]
struct Counts {
    accepted: u64,
    refused: u64,
}

/// What the test's thread needs to report a failure of the worker thread.
#[derive(Default)]
struct Shared {
    case: Mutex<Case>,
    /// The memory that the worker requested when it exceeded its limit; 0 until then.
    excess_bytes: AtomicUsize,
}

#[derive(Clone, Default)]
struct Case {
    number: u64,
    input: Vec<u8>,
}

impl Shared {
    fn case(&self) -> MutexGuard<'_, Case> {
        self.case.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn begin(&self, input: &[u8]) {
        let mut case = self.case();
        case.number += 1;
        input.clone_into(&mut case.input);
    }
}

/// The value of a numeric environment variable; 0 if it is not set.
fn variable(name: &str) -> u64 {
    let Ok(value) = std::env::var(name) else { return 0 };
    value.parse().unwrap_or_else(|_| panic!("{name} must be a whole number, not {value:?}"))
}

#[cfg(test)]
mod tests {
    use std::hint::black_box;

    use super::*;

    /// A length, then that many bytes.
    fn fuzzer() -> Fuzzer {
        Fuzzer::new([*b"\x03\0\0\0abc"])
    }

    fn length(input: &[u8]) -> Option<(usize, &[u8])> {
        let (length, rest) = input.split_first_chunk()?;
        Some((u32::from_le_bytes(*length) as usize, rest))
    }

    #[test]
    fn a_correct_parser_passes() {
        fuzzer().run(|input| length(input).is_some_and(|(length, rest)| length <= rest.len()));
    }

    #[test]
    #[should_panic = "panicked in case"]
    fn an_unchecked_length_is_found() {
        fuzzer().run(|input| length(input).is_some_and(|(length, rest)| rest[..length].is_ascii()));
    }

    #[test]
    #[should_panic = "bytes of memory in case"]
    fn an_allocation_of_an_unchecked_length_is_found() {
        fuzzer().run(|input| {
            let Some((length, rest)) = length(input) else { return false };
            black_box(Vec::<u64>::with_capacity(length));
            length <= rest.len()
        });
    }

    #[test]
    #[should_panic = "the input has 7 bytes:\nb\"\\x03\\x00\\x00\\x00abc\""]
    fn a_hang_is_reported_with_its_input() {
        Fuzzer { timeout: 10 * POLL, ..fuzzer() }.run(|_| {
            loop {
                std::thread::park();
            }
        });
    }

    #[test]
    #[should_panic = "do not exercise the parser"]
    fn a_checksum_that_is_not_repaired_is_reported() {
        fuzzer().run(|input| input == b"\x03\0\0\0abc");
    }
}

//! Shows progress: a bar on a terminal, periodic lines otherwise.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::{Duration, Instant};

use indicatif::{ProgressBar, ProgressStyle};
use procession::KafkaLog;

use crate::work::Work;

/// How often the brokers are asked for the lag.
const ASK_EVERY: Duration = Duration::from_secs(2);
/// How often a line is printed where there is no terminal.
const PRINT_EVERY: Duration = Duration::from_secs(10);

/// Until it is dropped.
pub(crate) async fn watch(log: KafkaLog, subscription: String, work: Arc<Work>) -> Infallible {
    let style = ProgressStyle::with_template("{wide_bar} {pos} done, {msg} {per_sec} {elapsed}")
        .expect("a fixed template");
    let bar = ProgressBar::new(0).with_style(style);
    let mut printed = Instant::now();
    loop {
        let done = work.counts().records;
        let lag = match log.lag(&subscription).await {
            Ok(lag) => {
                let lag: u64 = lag.iter().sum();
                bar.set_length(done + lag);
                format!("lag {lag}")
            }
            Err(error) => format!("lag unknown ({error})"),
        };
        if bar.is_hidden() && printed.elapsed() >= PRINT_EVERY {
            eprintln!("{done} done, {lag}");
            printed = Instant::now();
        }
        bar.set_message(lag);
        let asked = Instant::now();
        while asked.elapsed() < ASK_EVERY {
            bar.set_position(work.counts().records);
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    }
}

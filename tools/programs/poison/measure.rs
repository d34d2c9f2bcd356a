//! Measures how much failing events slow down the other cases.

use procession::FileLog;

use crate::args::Args;
use crate::data::Data;
use crate::interrupt::Interrupt;
use crate::output::Output;
use crate::poison::Poison;
use crate::{BoxError, append, flow};

/// How much longer the cases without a bad event take when others have one: the median of several
/// pairs of runs, each with the same policy, one of them with a handler that refuses nothing. `None`
/// if it was not to be measured, or was interrupted.
pub(crate) async fn others_slowdown(
    args: &Args,
    data: &Data,
    poison: &Poison,
    interrupt: &Interrupt,
) -> Result<Option<f64>, BoxError> {
    let folder = tempfile::Builder::new().prefix("poison-measure-").tempdir()?;
    let open = |name: &str| FileLog::open(folder.path().join(name));
    let (log, letters) = (open("events.log").await?, open("letters.log").await?);
    append::missing_rows(&log, data).await?;
    let out = Output::open(&folder.path().join("out.csv"))?;
    let mut ratios = Vec::with_capacity(args.measure);
    for pair in 0..args.measure {
        let mut seconds = [0.0, 0.0];
        // Each is first as often as the other, so that neither has the warmer machine.
        for fixed in [pair % 2 == 0, pair % 2 == 1] {
            // A subscription of its own reads everything from the start.
            let consumer = log.subscribe(format!("pair {pair}, fixed: {fixed}"));
            let consumer = consumer.on_exhausted(args.policy.into_log(&letters));
            let ran = flow::run(args, consumer, poison, fixed, out.writer()?, interrupt).await?;
            if interrupt.is_set() {
                return Ok(None);
            }
            seconds[usize::from(fixed)] = ran.others.as_secs_f64();
        }
        let [with_bad, without] = seconds;
        ratios.push(with_bad / without);
    }
    letters.close().await?;
    log.close().await?;
    ratios.sort_unstable_by(f64::total_cmp);
    Ok(ratios.get(ratios.len() / 2).copied().filter(|ratio| ratio.is_finite()))
}

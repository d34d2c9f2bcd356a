//! A ledger that keeps each account's balance in memory, and restores it from its own output.
//!
//! `cargo run --example balances --features full -- URL`, with a folder, a topic or a PostgreSQL log.
//! A record has an account as its key, and a payload such as `{"cents": 950}`. So has one in the log
//! `fees` beside it, which is charged for each entry. The balances go to the log `balances`.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};

use futures::{TryFutureExt, TryStreamExt, lock::Mutex as AsyncMutex};
use procession::consumer::{Claim, Stored};
use procession::{AnyLog, BoxError, ConsumerBuilder, Failure, Json, Output, Record, Records, Turn};

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    tracing_subscriber::fmt().with_writer(std::io::stderr).init();
    let entries = AnyLog::open(std::env::args().nth(1).ok_or("pass a URL")?).shared().await?;
    let builder = entries.subscribe_for_production("ledger").await?;
    serve(&entries, builder.shutdown_on(procession::shutdown_signal())).await
}

async fn serve(entries: &AnyLog, mut builder: ConsumerBuilder) -> Result<(), BoxError> {
    let ledger = Arc::new(Ledger::new(entries.sibling("balances").await?));
    let mut fees = entries.sibling("fees").await?.records().follow();
    let has_fees = fees.caught_up();
    let follow = fees.err_into().try_for_each(async |stored| ledger.set_fee(&stored));
    if !matches!(entries, AnyLog::File(_)) {
        builder = builder.exactly_once(); // a folder has no transactions
    }
    let (starting, ending) = (Arc::clone(&ledger), Arc::clone(&ledger));
    let builder = builder
        .output(&ledger.output)
        .on_claim(move |claim| Arc::clone(&starting).restore(claim))
        .on_claim_end(move |claim, _| _ = ending.state().changed.remove(&claim));
    let run = has_fees.and_then(|()| builder.run_local(async |turn| ledger.book(&turn)));
    tokio::select! { result = follow => result, result = run => Ok(result.map(drop)?) }
}

#[derive(serde::Deserialize)]
struct Amount {
    cents: i64,
}

#[derive(Clone, Default, serde::Serialize, serde::Deserialize)]
struct Account {
    cents: i128,
    entries: u64,
    /// By partition, the last offset and the newest log time. A restored log reuses offsets.
    booked: HashMap<u32, (u64, i64)>,
}

struct Ledger {
    balances: AsyncMutex<Records>,
    output: Output,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    fees: HashMap<Vec<u8>, Option<Amount>>,
    /// Every account, as far as `balances` has been read.
    stored: HashMap<Vec<u8>, Account>,
    /// The accounts that each claim has changed since.
    changed: HashMap<Claim, HashMap<Vec<u8>, Account>>,
}

impl Ledger {
    fn new(log: AnyLog) -> Self {
        Self { balances: log.records().into(), output: Output::new(log), state: Mutex::default() }
    }

    fn state(&self) -> std::sync::MutexGuard<'_, State> {
        self.state.lock().expect("not poisoned")
    }

    async fn restore(self: Arc<Self>, claim: Claim) -> Result<(), BoxError> {
        let mut balances = self.balances.lock().await;
        balances.extend_to_end();
        while let Some(record) = balances.try_next().await? {
            let (account, mut state) = (record.record.decode(&Json::new())?, self.state());
            let known = state.stored.entry(key_of(&record)?).or_default();
            // Without transactions, an earlier owner can append an old balance late.
            *known = std::cmp::max_by_key(std::mem::take(known), account, |it| it.entries);
        }
        self.state().changed.insert(claim, HashMap::new());
        Ok(())
    }

    fn set_fee(&self, stored: &Stored) -> Result<(), BoxError> {
        let fee = stored.record.decode(&Json::read_only(1))?; // `None` for a tombstone
        self.state().fees.insert(key_of(stored)?, fee);
        Ok(())
    }

    fn book(&self, turn: &Turn) -> Result<(), BoxError> {
        let (key, entry) = (key_of(turn.record())?, turn.decode(&Json::<Amount>::read_only(1))?);
        let State { fees, stored, changed } = &mut *self.state();
        let own = changed.get_mut(&turn.claim()).ok_or("the claim has ended")?;
        let mut account = own.get(&key).or_else(|| stored.get(&key)).cloned().unwrap_or_default();
        // After a seek, or a crash on a folder, the account may have this entry already.
        let (offset, time) = (turn.offset().get(), turn.record().log_time.as_millis());
        let last = account.booked.entry(turn.partition().number()).or_insert((0, i64::MIN));
        if offset <= last.0 && time <= last.1 {
            let passed = Failure::permanent("a later entry is booked; this one may be missing");
            return if turn.is_redriven() { Err(passed.into()) } else { Ok(()) };
        }
        *last = (offset, time.max(last.1));
        let fee = fees.get(&key).and_then(Option::as_ref).map_or(0, |fee| fee.cents);
        account.cents += i128::from(entry.cents) - i128::from(fee);
        account.entries += 1;
        turn.emit(&self.output, Record::encode(key.clone(), &account, &Json::new())?)?;
        own.insert(key, account); // last, because a turn that fails runs again
        Ok(())
    }
}

fn key_of(stored: &Stored) -> Result<Vec<u8>, Failure> {
    Ok(stored.key().ok_or_else(|| Failure::corrupt("the record has no key"))?.as_ref().to_vec())
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use procession::Tokio;
    use procession::offsets::SeekTo;

    use super::*;

    fn amount(cents: i64) -> Record {
        Record::new("account-7", format!(r#"{{"cents": {cents}}}"#))
    }

    fn cents_of(record: &Record) -> i128 {
        record.decode(&Json::<Account>::new()).expect("an account").cents
    }

    #[tokio::test]
    async fn an_entry_is_booked_once() -> Result<(), BoxError> {
        let ledger = Arc::new(Ledger::new(AnyLog::open("memory:balances").await?));
        let turn = Turn::from(amount(950));
        Arc::clone(&ledger).restore(turn.claim()).await?;
        ledger.book(&turn)?;
        ledger.book(&turn)?;
        assert_eq!(Vec::from_iter(turn.emitted(&ledger.output).iter().map(cents_of)), [950]);
        Ok(())
    }

    #[tokio::test(start_paused = true)]
    async fn a_balance_outlasts_a_restart_and_a_replay() -> Result<(), BoxError> {
        let entries = AnyLog::open("memory:entries").await?;
        entries.sibling("fees").await?.producer().send(amount(10)).await?;
        for cents in [950, -200] {
            entries.producer().send(amount(cents)).await?;
            let builder = entries.subscribe_for_production("ledger").await?;
            let an_hour = tokio::time::sleep(Duration::from_hours(1));
            serve(&entries, builder.runtime(Tokio::current()).shutdown_on(an_hour)).await?;
            entries.offsets("ledger").seek(SeekTo::Earliest).execute().await?;
        }
        let balances: Vec<_> = entries.sibling("balances").await?.records().try_collect().await?;
        let cents = Vec::from_iter(balances.iter().map(|stored| cents_of(&stored.record)));
        assert_eq!(cents, [940, 730]);
        Ok(())
    }
}

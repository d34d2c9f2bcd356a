//! Typed payloads.

use bytes::Bytes;
use procession_core::{BoxError, Codec, Letters, Policy};
use procession_memory::MemoryLog;
use procession_sql::typed;

use super::fixtures::*;

struct Number;

impl Codec for Number {
    type Value = u32;

    fn schema_version(&self) -> u32 {
        1
    }

    fn encode(&self, value: &u32) -> Result<Option<Bytes>, BoxError> {
        Ok(Some(value.to_string().into()))
    }

    fn decode(&self, payload: Option<&Bytes>, _: u32) -> Result<u32, BoxError> {
        Ok(str::from_utf8(payload.ok_or("no payload")?)?.parse()?)
    }
}

/// The offset, the attempts and the error of each dead letter.
async fn letters(log: MemoryLog) -> Vec<String> {
    let all = Letters::new(log).show_all().await.unwrap();
    all.iter()
        .map(|(_, it)| format!("{} {} {:?}", it.stored.offset, it.attempts, it.error))
        .collect()
}

crate::on_each_database! {
    tests {
        async fn an_undecodable_payload_fails_as_it_does_without_the_inbox() {
            for is_batched in [false, true] {
                let db = test_db().await;
                let inbox = setup(&db.pool).await;
                let log = log_of([event("e", "1"), event("e", "1"), plain("2"), plain("x"), plain("3")]).await;
                let (with, without) = (MemoryLog::new(1), MemoryLog::new(1));
                let builder = |name: &'static str, dead: &MemoryLog| {
                    let builder = log.subscribe(name).until_end().on_exhausted(Policy::dead_letter(dead.clone()));
                    if is_batched { batches(builder) } else { builder }
                };
                let handler = typed(Number, |tx, number, turn| Box::pin(async move {
                    let row = format!("{} at {}", number * 10, turn.offset());
                    Ok(Db::sql(tx, &format!("INSERT INTO effects (payload) VALUES ('{row}')")).await?)
                }));
                in_time(inbox.run(builder("with", &with), handler)).await.unwrap();
                assert_eq!(effects(&db.pool).await, ["10 at 0", "20 at 2", "30 at 4"]);

                let handler = procession_core::typed(Number, |_, _| async { Ok::<_, BoxError>(()) });
                builder("without", &without).run(handler).await.unwrap();
                let expected = letters(without).await;
                assert!(matches!(&expected[..], [only] if only.starts_with("3 1 ")), "{expected:?}");
                assert_eq!(letters(with).await, expected);
            }
        }
    }
}

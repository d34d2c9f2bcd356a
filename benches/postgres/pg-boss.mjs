// pg-boss from end to end, with the load and the check of src/ledger.rs. src/peers.rs starts it.
import { setTimeout as sleep } from 'node:timers/promises';
import { PgBoss } from 'pg-boss';

const KEYS = 1000;
const [url, ...numbers] = process.argv.slice(2);
const [durationMs, senders, batch, backlog, blocked, readers, read] = numbers.map(Number);
const [sent, handled] = [0, 1].map(() => ({ byKey: new Array(KEYS + 1).fill(0), all: 0 }));

// The parameters of sqlx have other meanings here.
const boss = new PgBoss({ connectionString: url.split('?')[0], max: 20 });
await boss.start();
await boss.createQueue('q', { policy: 'key_strict_fifo' });

// Returns the key's count before.
function add(counts, key) {
  counts.all += key < KEYS ? 1 : 0;
  return counts.byKey[key]++;
}

// The jobs of one insert have no defined order, so a batch must not repeat a key.
function send(keys) {
  const job = (key) => ({ singletonKey: String(key), data: { key, number: add(sent, key), text: 'x'.repeat(65) } });
  return boss.insert('q', keys.map(job));
}

async function untilBacklogBelow(limit) {
  const started = performance.now();
  while (sent.all - handled.all >= limit) {
    if (performance.now() - started > 60_000) throw new Error('records were not handled in 60 s');
    await sleep(1);
  }
}

// `work` would wait at least 500 ms after a batch that is not full.
async function reader() {
  for (;;) {
    const jobs = await boss.fetch('q', { batchSize: read });
    for (const { data } of jobs) {
      if (data.key === KEYS || add(handled, data.key) !== data.number) {
        throw new Error('a record was repeated, lost or reordered');
      }
    }
    await (jobs.length > 0 ? boss.deleteJob('q', jobs.map((job) => job.id)) : sleep(5));
  }
}

async function sender(first, started) {
  let key = first - senders;
  const next = () => (key = key + senders < KEYS ? key + senders : first);
  for (;;) {
    await untilBacklogBelow(backlog);
    if (performance.now() - started >= durationMs) return;
    await send(Array.from({ length: batch }, next));
  }
}

for (let count = 0; count < blocked; count += 10_000) {
  await send(new Array(Math.min(10_000, blocked - count)).fill(KEYS));
  // It stays active.
  if (count === 0) await boss.fetch('q');
}
for (let count = 0; count < readers; count++) reader();
await send([...new Array(KEYS).keys()]);
await untilBacklogBelow(1);

const started = performance.now();
await Promise.all(Array.from({ length: senders }, (_, first) => sender(first, started)));
await untilBacklogBelow(1);
console.log(`records_per_s=${Math.round(((sent.all - KEYS) * 1000) / (performance.now() - started))}`);
process.exit(0);

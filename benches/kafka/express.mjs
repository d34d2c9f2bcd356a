// An endpoint for push.py: an Express route that only checks the order. The payload is that of rust/src/payload.rs.
import express from "express";

const records = Number(process.argv[process.argv.indexOf("--records") + 1]);
const seen = new Uint8Array(records), highest = new Map();
let began, finished = 0, reordered = 0, duplicates = 0;

function handle(payload) {
  began ??= performance.now();
  const key = payload.readUInt32BE(0), sequence = payload.readUInt32BE(8), index = payload.readUInt32BE(16);
  if (seen[index]++) return duplicates++;
  if (sequence < highest.get(key)) reordered++;
  highest.set(key, sequence);
  if (++finished === records) {
    const seconds = (performance.now() - began) / 1000;
    console.log(`elapsed_s=${seconds} records_per_s=${Math.round(records / seconds)} reordered=${reordered} duplicates=${duplicates}`);
  }
}

const parsers = [express.raw(), express.json({ type: "application/cloudevents-batch+json" })];
const server = express().post("/", parsers, ({ body }, response) => {
  if (Array.isArray(body)) {
    body.forEach((event) => handle(Buffer.from(event.data_base64, "base64")));
    response.json({ statuses: body.map(({ recordid }) => ({ recordid, status: 200 })) });
  } else {
    handle(body);
    response.status(204).end();
  }
}).listen(0, "127.0.0.1", () => console.log(`http://127.0.0.1:${server.address().port}/`));

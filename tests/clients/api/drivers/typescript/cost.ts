// Measures a page of 1,000 rows and a commit of 1,000 keys beside the bare HTTP call, and fails above twice its time.
// After `prepare DIRECTORY`, run `node DIRECTORY/dist/cost.js`. It starts its own cluster.
//
// The limit holds against a real node. A second table replays that node's responses from memory, which shows the
// ratio that an infinitely fast server would leave.

import { equal } from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { once } from "node:events";
import { Agent, createServer, type IncomingMessage, request } from "node:http";
import type { AddressInfo } from "node:net";
import { connect } from "flotilla-client";
import { testCluster } from "flotilla-client/testing";

const RATIO_MAX = 2;
const ROWS = 1000;
const WARM_UP_ROUNDS = 10;

const agent = new Agent({ keepAlive: true });
const value = "v".repeat(100);
const keys = Array.from({ length: ROWS }, (_, index) => `row/${String(index).padStart(12, "0")}`);
const PAGE = { ranges: [{ prefix: "row/" }], limit: ROWS };
// The commits write other keys, so that the page does not get slower with their versions.
const puts = () => keys.map((key) => ({ put: { key: `w${key}`, value } }));

async function post(endpoint: string, call: string, body: object): Promise<{ at: string; rows: unknown[] }> {
  const options = { method: "POST", headers: { "content-type": "application/json" }, agent };
  const sent = request(`http://${endpoint}/v1/${call}`, options).end(JSON.stringify(body));
  const [response] = (await once(sent, "response")) as [IncomingMessage];
  const chunks: Buffer[] = [];
  await once(
    response.on("data", (chunk) => chunks.push(chunk)),
    "end",
  );
  equal(response.statusCode, 200);
  return JSON.parse(Buffer.concat(chunks).toString());
}

async function count(rows: AsyncIterable<{ value: Buffer }>): Promise<void> {
  let bytes = 0;
  for await (const row of rows) bytes += row.value.length;
  equal(bytes, ROWS * value.length);
}

/** Prints the median times of calls that take turns, and returns their largest ratio to the first. */
async function compare(rounds: number, calls: Record<string, () => Promise<unknown>>): Promise<number> {
  const cases = Object.entries(calls).map(([name, call]) => ({ name, call, times: [] as number[] }));
  for (let round = -WARM_UP_ROUNDS; round < rounds; round++) {
    for (const { call, times } of cases) {
      const began = performance.now();
      await call();
      if (round >= 0) times.push(performance.now() - began);
    }
  }
  const medians = cases.map(({ name, times }) => ({ name, ms: times.sort((a, b) => a - b)[rounds >> 1] as number }));
  const bare = medians[0]?.ms as number;
  for (const { name, ms } of medians) console.log(`  ${name.padEnd(24)}${ms.toFixed(2)} ms  ${(ms / bare).toFixed(2)}`);
  return Math.max(...medians.map(({ ms }) => ms / bare));
}

async function measure(endpoint: string, rounds: number): Promise<number> {
  await using db = connect({ endpoints: [endpoint] });
  const page = await compare(rounds, {
    "bare read": async () => equal((await post(endpoint, "read", PAGE)).rows.length, ROWS),
    scan: () => count(db.scan({ prefix: "row/", limit: ROWS })),
    "scan in a transaction": () => db.transact((tx) => count(tx.scan({ prefix: "row/", limit: ROWS }))),
  });
  let { at } = await db.snapshot();
  const commit = await compare(rounds, {
    "bare commit": async () => ({ at } = await post(endpoint, "commit", { at, id: randomUUID(), mutations: puts() })),
    commit: () => db.commit(puts()),
    "puts in a transaction": async () =>
      ({ at } = await db.transact((tx) => {
        for (const { put } of puts()) tx.put(put.key, put.value);
      })),
  });
  return Math.max(page, commit);
}

await using cluster = await testCluster();
const node = cluster.endpoints[0] as string;
const commit = JSON.stringify(await post(node, "commit", { mutations: keys.map((key) => ({ put: { key, value } })) }));
const page = Buffer.from(JSON.stringify(await post(node, "read", PAGE)));
console.log("against a node:");
if ((await measure(node, 41)) > RATIO_MAX) process.exitCode = 1;

await using replay = createServer((call, response) => {
  call.resume().on("end", () => response.end(call.url === "/v1/read" ? page : commit));
});
await once(replay.listen(0, "127.0.0.1"), "listening");
console.log("against replayed responses:");
await measure(`127.0.0.1:${(replay.address() as AddressInfo).port}`, 301);

// Lets the suite drive the TypeScript client: one line of JSON on stdin is a call, and one on stdout is its answer.

import { EventEmitter, once } from "node:events";
import { createInterface } from "node:readline";
import type { Batch, Commit, Database, Range, ScanOptions, Transaction, WriteOptions } from "flotilla-client";
import { ConditionFailed, Conflict, connect, FlotillaError, Refused } from "flotilla-client";
import { testCluster } from "flotilla-client/testing";

type HexRange = Record<string, string | null>;
type Scan = { op: "scan"; range: HexRange; reverse?: boolean; limit?: number | null; keys_only?: boolean };
type Access =
  | { op: "get"; key: string }
  | { op: "get_many"; keys: string[] }
  | { op: "put"; key: string; value: string; if_version?: string | null }
  | { op: "delete"; key: string; if_version?: string | null }
  | { op: "delete_range"; range: HexRange }
  | { op: "add"; key: string; amount: bigint };
type Step =
  | Access
  | Scan
  | { op: "first" | "background"; range: HexRange }
  | { op: "transfer"; from: string; to: string; amount: bigint }
  | { op: "pause" | "fail" };
type Call =
  | Access
  | (Scan & { at?: string | null })
  | { op: "transact"; steps: Step[] }
  | { op: "watch"; range: HexRange; after?: string | null }
  | { op: "changes"; until: string }
  | { op: "unwatch" };

const OWN_ERROR = new Error("the program's own error");
const lines = createInterface(process.stdin)[Symbol.asyncIterator]();
let running: RunningWatch | undefined;
/** Lets the loop of the step `background` go on, and returns the fields for the answer. */
let finishBackground: (() => Promise<object>) | undefined;

const bytes = (hex: string) => Uint8Array.fromHex(hex);
const answer = (message: object) => console.log(JSON.stringify(message));
const committed = ({ version, at }: Commit) => ({ version: String(version), at });

function rangeOf(range: HexRange): Range {
  const fields = Object.entries(range).map(([name, hex]) => [name, hex === null ? undefined : bytes(hex)]);
  return Object.fromEntries(fields);
}

function scanOptions({ range, reverse, limit, keys_only }: Scan): ScanOptions {
  return { ...rangeOf(range), reverse, limit: limit ?? undefined, keysOnly: keys_only };
}

function writeOptions({ if_version }: { if_version?: string | null }): WriteOptions {
  if (if_version === undefined) return {};
  return { ifVersion: if_version === null ? undefined : BigInt(if_version) } as WriteOptions;
}

function shown(row: { key: Buffer; value?: Buffer | undefined; version?: bigint } | undefined) {
  if (!row) return null;
  return [row.key.toHex(), row.value?.toHex() ?? null, ...(row.version === undefined ? [] : [String(row.version)])];
}

/** Collects the batches of a watch in the background. */
class RunningWatch {
  readonly #abort = new AbortController();
  readonly #events = new EventEmitter();
  readonly #batches: Batch[] = [];
  readonly #ended: Promise<void>;
  #timestamp = -1n;
  #error: unknown;

  constructor(db: Database, range: Range, after: string | undefined) {
    this.#ended = this.#collect(db.watch({ ...range, after, signal: this.#abort.signal }));
  }

  async #collect(batches: AsyncIterable<Batch>): Promise<void> {
    try {
      for await (const batch of batches) {
        this.#batches.push(batch);
        this.#timestamp = BigInt(batch.at.slice(0, batch.at.indexOf("@")));
        this.#events.emit("progress");
      }
    } catch (error) {
      this.#error = error;
      this.#events.emit("progress");
    }
  }

  async reach(timestamp: bigint): Promise<void> {
    while (this.#timestamp < timestamp) {
      if (this.#error) throw this.#error;
      await once(this.#events, "progress");
    }
  }

  take(): object[] {
    return this.#batches.splice(0).map(({ changes, at }) => ({ changes: changes.map(shown), at }));
  }

  stop(): Promise<void> {
    this.#abort.abort();
    return this.#ended;
  }
}

async function startBackground(tx: Transaction, range: Range): Promise<void> {
  const hasRow = Promise.withResolvers<void>();
  const mayGoOn = Promise.withResolvers<void>();
  const loop = async () => {
    for await (const row of tx.scan(range)) {
      hasRow.resolve();
      await mayGoOn.promise;
      await tx.get(row.key);
    }
  };
  const hasFailed = loop().then(
    () => false,
    (error) => error instanceof Refused,
  );
  finishBackground = async () => {
    finishBackground = undefined;
    mayGoOn.resolve();
    return { late_read_failed: await hasFailed };
  };
  await hasRow.promise;
}

async function runStep(tx: Transaction, step: Step, isFirstRun: boolean): Promise<unknown> {
  switch (step.op) {
    case "get":
      return shown(await tx.get(bytes(step.key)));
    case "get_many":
      return (await tx.getMany(step.keys.map(bytes))).filter(Boolean).map(shown);
    case "scan":
      return await Array.fromAsync(tx.scan(scanOptions(step)), shown);
    case "put":
      return tx.put(bytes(step.key), bytes(step.value));
    case "delete":
      return tx.delete(bytes(step.key));
    case "delete_range":
      return tx.delete(rangeOf(step.range));
    case "add":
      return tx.add(bytes(step.key), step.amount);
    case "transfer": {
      const balance = async (key: string) => BigInt((await tx.get(bytes(key)))?.value.toString() ?? 0);
      const [from, to] = await Promise.all([balance(step.from), balance(step.to)]);
      tx.put(bytes(step.from), String(from - step.amount));
      return tx.put(bytes(step.to), String(to + step.amount));
    }
    case "first":
      for await (const row of tx.scan(rangeOf(step.range))) return shown(row);
      return null;
    case "background":
      return await startBackground(tx, rangeOf(step.range));
    case "pause":
      if (isFirstRun) {
        answer({ paused: true });
        await lines.next();
      }
      return null;
    case "fail":
      throw OWN_ERROR;
  }
}

async function transact(db: Database, steps: Step[]): Promise<object> {
  let runs = 0;
  const { value, at } = await db.transact(async (tx) => {
    runs++;
    const results = [];
    for (const step of steps) results.push((await runStep(tx, step, runs === 1)) ?? null);
    return results;
  });
  return { results: value, runs, at };
}

async function runCall(db: Database, call: Call): Promise<object> {
  switch (call.op) {
    case "get":
      return { row: shown(await db.get(bytes(call.key))) };
    case "get_many":
      return { rows: (await db.getMany(call.keys.map(bytes))).filter(Boolean).map(shown) };
    case "scan": {
      const snapshot = await db.snapshot({ at: call.at ?? undefined });
      return { rows: await Array.fromAsync(snapshot.scan(scanOptions(call)), shown), at: snapshot.at };
    }
    case "put":
      return committed(await db.put(bytes(call.key), bytes(call.value), writeOptions(call)));
    case "delete":
      return committed(await db.delete(bytes(call.key), writeOptions(call)));
    case "delete_range":
      return committed(await db.delete(rangeOf(call.range)));
    case "add":
      return committed(await db.add(bytes(call.key), call.amount));
    case "transact":
      return await transact(db, call.steps);
    case "watch":
      await running?.stop();
      running = new RunningWatch(db, rangeOf(call.range), call.after ?? undefined);
      await running.reach(0n);
      return {};
    case "changes":
      if (!running) throw new Error("no watch is running");
      await running.reach(BigInt(call.until));
      return { batches: running.take() };
    case "unwatch":
      await running?.stop();
      running = undefined;
      return {};
  }
}

function failure(error: unknown): object {
  if (error === OWN_ERROR) return { error: "Own" };
  if (!(error instanceof FlotillaError)) throw error;
  const key = error instanceof Conflict || error instanceof ConditionFailed ? error.key : undefined;
  return { error: error.name, key: key?.toHex() ?? null, message: error.message };
}

/** Amounts are read from their source text, because a number would round those above 53 bits. */
function exactAmounts(name: string, value: unknown, context?: { source?: string }): unknown {
  return name === "amount" ? BigInt(context?.source as string) : value;
}

async function serve(): Promise<void> {
  const { ENDPOINTS = "", TIMEOUT_SECONDS, TLS_CA: ca, TLS_CERT: cert, TLS_KEY: key } = process.env;
  const tls = ca && cert && key ? { ca, cert, key } : undefined;
  await using db = connect({ endpoints: ENDPOINTS.split(","), tls, timeoutMs: 1000 * Number(TIMEOUT_SECONDS) });
  for await (const line of lines) {
    const reply = await runCall(db, JSON.parse(line, exactAmounts)).catch(failure);
    answer({ ...reply, ...(await finishBackground?.()) });
  }
}

async function tryFixture(): Promise<void> {
  await using cluster = await testCluster();
  await using db = connect({ endpoints: cluster.endpoints });
  await db.put("key", "ok");
  console.log((await db.get("key"))?.value.toString());
  await lines.return?.();
  process.stdin.destroy();
}

await (process.argv[2] === "fixture" ? tryFixture() : serve());

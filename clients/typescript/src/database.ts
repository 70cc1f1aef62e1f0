// The calls that a program makes on a cluster.

import { nextTick } from "node:process";
import { checkFields, checkNoOptions } from "./arguments.ts";
import { backOff, Cluster, type ConnectOptions } from "./cluster.ts";
import { Conflict, Refused } from "./errors.ts";
import type { Bytes, Commit, Condition, Mutation, Range, Row } from "./messages.ts";
import { encodeCondition, encodeMutation, isBytes, rangeIn } from "./messages.ts";
import { Reader, type ScanOptions, Snapshot, scanOf } from "./snapshot.ts";
import { Transaction } from "./transaction.ts";
import { type Batch, type WatchOptions, watch } from "./watch.ts";

export interface Signal {
  /** An abort ends the call with the signal's reason, or with `UnknownOutcome` if a commit is under way. */
  signal?: AbortSignal | undefined;
}

export interface WriteOptions extends Signal {
  /** The version that the key must have, or `0n` if it must be absent. Otherwise the error is `ConditionFailed`. */
  ifVersion?: bigint;
}

export interface Outcome<T> {
  /** What the function has returned in its last run. */
  value: T;
  /** The version of the rows written. It is undefined if the transaction has only read. */
  version: bigint | undefined;
  /** The first snapshot that has the commit, or else the snapshot that was read. */
  at: string;
}

/** Returns a client. It opens connections when a call needs them. */
export function connect(options: ConnectOptions): Database {
  return new Database(options);
}

/** A client of one cluster, for any number of concurrent calls. */
export class Database implements AsyncDisposable {
  readonly #cluster: Cluster;

  constructor(options: ConnectOptions) {
    this.#cluster = new Cluster(options);
  }

  /** The row of a key, if it exists. */
  async get(key: Bytes, options: Signal = {}): Promise<Row | undefined> {
    return await new Reader(this.#cluster, signalIn("get", options)).get(key);
  }

  /** One element for each key, which is undefined if the key is absent. All are read at one snapshot. */
  async getMany(keys: readonly Bytes[], options: Signal = {}): Promise<(Row | undefined)[]> {
    return await new Reader(this.#cluster, signalIn("getMany", options)).getMany(keys);
  }

  /** The rows of a range, in the order of their keys. All pages are read at one snapshot. */
  scan(options: ScanOptions & Signal & { keysOnly?: false | undefined }): AsyncGenerator<Row, void>;
  scan(options: ScanOptions & Signal): AsyncGenerator<Omit<Row, "value"> & Partial<Row>, void>;
  scan(options: ScanOptions & Signal, ...extra: []): AsyncGenerator<Omit<Row, "value">, void> {
    const scan = scanOf(options, extra, "signal");
    return new Reader(this.#cluster, options.signal).rows(scan);
  }

  /** The database at `at`, or now. The signal also applies to the reads of the snapshot. */
  async snapshot(options: Signal & { at?: string | undefined } = {}): Promise<Snapshot> {
    const signal = signalIn("snapshot", options, "at");
    return new Snapshot(this.#cluster, signal, options.at || (await this.#cluster.read({}, signal)).at);
  }

  async put(key: Bytes, value: Bytes, options: WriteOptions = {}): Promise<Commit> {
    return await this.commit([{ put: { key, value } }], withCondition("put", key, options));
  }

  /** Deletes a key or a range. A range may hold at most 10,000 keys. */
  delete(key: Bytes, options?: WriteOptions): Promise<Commit>;
  delete(range: Range, options?: Signal): Promise<Commit>;
  async delete(keys: Bytes | Range, options: WriteOptions = {}): Promise<Commit> {
    return await this.commit([{ delete: keys }], withCondition("delete", keys, options));
  }

  /** Adds to a decimal integer of 64 bits; an absent key counts as 0. Adds do not conflict with each other. */
  async add(key: Bytes, amount: bigint | number, options: Signal = {}): Promise<Commit> {
    return await this.commit([{ add: { key, amount } }], { signal: signalIn("add", options) });
  }

  /** Applies all mutations in order if all conditions hold, and otherwise none. */
  async commit(
    mutations: readonly Mutation[],
    options: Signal & { conditions?: readonly Condition[] } = {},
  ): Promise<Commit> {
    const signal = signalIn("commit", options, "conditions");
    const conditions = "conditions" in options ? options.conditions : [];
    if (!Array.isArray(conditions)) throw new Refused("the conditions are no array: use [] for none");
    const request = { conditions: conditions.map(encodeCondition), mutations: mutations.map(encodeMutation) };
    return await this.#cluster.write(request, signal);
  }

  /**
   * Runs a function as a serializable transaction. After a conflict it runs again, until the timeout, so it should have
   * no other effects. If it throws, nothing is written. The same holds, with the error `Refused`, if it returns
   * while one of its reads is under way, or if it returns a generator.
   */
  async transact<T>(run: (tx: Transaction) => T | Promise<T>, options: Signal = {}): Promise<Outcome<T>> {
    const signal = signalIn("transact", options);
    const deadline = this.#cluster.deadline();
    for (let failures = 0; ; failures++) {
      signal?.throwIfAborted();
      const tx = new Transaction(this.#cluster, signal);
      const value = await runWhole(run, tx).catch((error: unknown) => {
        tx.end();
        throw error;
      });
      const request = tx.end();
      if (request.mutations.length === 0) return { value, version: undefined, at: await tx.reader.pin() };
      if (request.reads.length === 0) return { value, ...(await this.#cluster.write(request, signal)) };
      try {
        // The commit has a whole timeout of its own, or the last run would end with an unknown outcome.
        return { value, ...(await this.#cluster.commit(request, await tx.reader.pin(), signal)) };
      } catch (error) {
        if (!(error instanceof Conflict)) throw error;
        await backOff(failures, deadline, signal);
        if (performance.now() >= deadline) throw error;
      }
    }
  }

  /** Every change of a key or a range, once and in commit order. The first batch comes at once, and has no changes. */
  watch(options: WatchOptions, ...extra: []): AsyncGenerator<Batch, void> {
    const keys = rangeIn("a watch", options, ["after", "signal"]);
    checkNoOptions("a watch", extra);
    return watch(this.#cluster, keys, options);
  }

  /** Closes the connections. Calls and watches that are under way end with an error. */
  close(): void {
    this.#cluster.close();
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.close();
  }
}

/** The tags of iterators that run the program's code only when they are iterated. */
const LAZY_TAGS: unknown[] = ["Generator", "AsyncGenerator", "Iterator Helper"];

/** Runs the function of a transaction, and refuses it if it has left a part of its work undone. */
async function runWhole<T>(run: (tx: Transaction) => T | Promise<T>, tx: Transaction): Promise<T> {
  const value = await run(tx);
  if (LAZY_TAGS.includes(Object(value)[Symbol.toStringTag])) {
    throw new Refused("the function of a transaction has returned a generator, which would run after the commit");
  }
  // A tick follows all pending microtasks, and precedes all IO. So work that nobody awaits has then either ended, or
  // is waiting for IO, such as a read.
  await new Promise((resolve) => nextTick(resolve));
  if (tx.isReading()) {
    const advice = "await all of them, and call return() on an iterator that you leave early";
    throw new Refused(`the function of a transaction has returned during one of its reads: ${advice}`);
  }
  return value;
}

/** The signal of options that may also have the fields `others`. */
function signalIn(call: string, options: Signal, ...others: string[]): AbortSignal | undefined {
  checkFields(`the last argument of ${call}`, options, [...others, "signal"]);
  return options.signal;
}

function withCondition(call: string, key: Bytes | Range, options: WriteOptions): Signal & { conditions: Condition[] } {
  const signal = signalIn(call, options, "ifVersion");
  const version = options.ifVersion;
  if (!("ifVersion" in options)) return { conditions: [], signal };
  // `ifVersion: row?.version` must not write unconditionally when the row is absent.
  if (version === undefined) throw new Refused("ifVersion is undefined: use 0n for a key that must be absent");
  if (!isBytes(key)) throw new Refused("a range has no version");
  return { conditions: [{ key, version }], signal };
}

// One run of a transaction. It buffers mutations, overlays them on what it reads, and notes what it has read.

import { checkNoOptions } from "./arguments.ts";
import type { Cluster } from "./cluster.ts";
import { Refused } from "./errors.ts";
import { bytesOf, contains, type Key, keyOf, rangeOf, type Span, spanOf, successor } from "./keys.ts";
import type { Bytes, Fields, JsonMutation, Range, Row } from "./messages.ts";
import { decodeBytes, encodeKey, encodeMutation, encodeRange, isBytes, rangeIn } from "./messages.ts";
import { Reader, type Scan, type ScanOptions, scanOf } from "./snapshot.ts";

/** A row within a transaction. It has no version, because the transaction's own writes have none yet. */
export type Entry = Omit<Row, "version">;

/** What the mutations of one key amount to: a base, and the sum of the adds after it. */
interface Write {
  readonly base: Fields | "deleted" | "stored";
  readonly amount?: bigint;
}

/** The value after a write, where `stored` is the one in the snapshot. */
function valueAfter({ base, amount }: Write, stored: Buffer | undefined): Buffer | undefined {
  const value = base === "stored" ? stored : base === "deleted" ? undefined : decodeBytes(base.value, base.value_b64);
  if (amount === undefined) return value;
  const text = value?.toString() ?? "0";
  const fits = (number: bigint) => BigInt.asIntN(64, number) === number;
  if (!/^[+-]?\d+$/.test(text) || !fits(BigInt(text)) || !fits(BigInt(text) + amount)) {
    throw new Refused(`the sum of "${text.slice(0, 40)}" and ${amount} is not a decimal integer of 64 bits`);
  }
  return Buffer.from(String(BigInt(text) + amount));
}

/** Reads see one snapshot and the transaction's own writes. Writes take effect when its function has returned. */
export class Transaction {
  /** @internal */
  readonly reader: Reader;
  readonly #mutations: JsonMutation[] = [];
  /** The writes to single keys that no deleted range has replaced. */
  readonly #writes = new Map<Key, Write>();
  readonly #deletedSpans: Span[] = [];
  readonly #readKeys = new Set<Key>();
  readonly #readSpans = new Set<Span>();
  readonly #scans: ScanState[] = [];
  #ended = false;

  /** @internal */
  constructor(cluster: Cluster, signal: AbortSignal | undefined) {
    this.reader = new Reader(cluster, signal);
  }

  put(key: Bytes, value: Bytes, ...extra: []): void {
    checkNoOptions("a put in a transaction", extra);
    const mutation = encodeMutation({ put: { key, value } }) as { put: Fields };
    this.#buffer(mutation);
    this.#writes.set(keyOf(key), { base: mutation.put });
  }

  /** Deletes a key or a range. */
  delete(keys: Bytes | Range, ...extra: []): void {
    checkNoOptions("a deletion in a transaction", extra);
    const span = isBytes(keys) ? undefined : spanOf(rangeIn("a deletion", keys));
    this.#buffer(encodeMutation({ delete: keys }));
    if (span) {
      for (const key of this.#writes.keys()) if (contains(span, key)) this.#writes.delete(key);
      this.#deletedSpans.push(span);
    } else {
      this.#writes.set(keyOf(keys as Bytes), { base: "deleted" });
    }
  }

  /** Adds to a decimal integer; an absent key counts as 0. This causes no conflict unless the key is also read. */
  add(key: Bytes, amount: bigint | number, ...extra: []): void {
    checkNoOptions("an add in a transaction", extra);
    this.#buffer(encodeMutation({ add: { key, amount } }));
    const { base, amount: earlier = 0n } = this.#writeOf(keyOf(key));
    this.#writes.set(keyOf(key), { base, amount: earlier + BigInt(amount) });
  }

  /** The row of a key, if it exists. */
  async get(key: Bytes): Promise<Entry | undefined> {
    return (await this.getMany([key]))[0];
  }

  /** One element for each key, which is undefined if the key is absent. */
  async getMany(keys: readonly Bytes[]): Promise<(Entry | undefined)[]> {
    this.#checkOpen();
    const wanted = keys.map(keyOf).map((key) => ({ key, write: this.#writeOf(key) }));
    const unknown = wanted.filter(({ write }) => write.base === "stored").map(({ key }) => key);
    const rows = await this.reader.getMany(unknown.map(bytesOf));
    const stored = new Map(unknown.map((key, index) => [key, rows[index]?.value]));
    for (const key of unknown) this.#readKeys.add(key);
    return wanted.map(({ key, write }) => {
      const value = valueAfter(write, stored.get(key));
      return value && { key: bytesOf(key), value };
    });
  }

  /**
   * The rows of a range, with the writes that were made before the loop began. Only the part of the range that the
   * loop has consumed can cause a conflict.
   */
  scan(options: ScanOptions & { keysOnly?: false | undefined }): AsyncGenerator<Entry, void>;
  scan(options: ScanOptions): AsyncGenerator<Omit<Entry, "value"> & Partial<Entry>, void>;
  scan(options: ScanOptions, ...extra: []): AsyncGenerator<ScannedEntry, void> {
    const state = { hasLoop: false, hasEnded: false };
    const rows = this.#rows(scanOf(options, extra), state);
    this.#scans.push(state);
    rows[Symbol.asyncIterator] = () => {
      state.hasLoop = true;
      return rows;
    };
    // A generator that has not begun does not run its `finally`.
    const close = rows.return.bind(rows);
    rows.return = (value) => {
      state.hasEnded = true;
      return close(value);
    };
    return rows;
  }

  /** @internal Whether a read waits for its response, or a loop over a scan has not ended. */
  isReading(): boolean {
    return this.reader.openPages > 0 || this.#scans.some(({ hasLoop, hasEnded }) => hasLoop && !hasEnded);
  }

  /** @internal Ends the run. Later calls are refused, because no commit would have them. */
  end(): { reads: Fields[]; mutations: JsonMutation[] } {
    this.#ended = true;
    const keys = Array.from(this.#readKeys, (key) => encodeKey(bytesOf(key)));
    const ranges = Array.from(this.#readSpans, (span) => encodeRange(rangeOf(span)));
    return { reads: [...keys, ...ranges], mutations: this.#mutations };
  }

  async *#rows(scan: Scan, state: ScanState): AsyncGenerator<ScannedEntry, void> {
    try {
      this.#checkOpen();
      const span = spanOf(scan.range);
      let left = scan.limit;
      if (left === 0) return;
      const consumed = { ...span };
      for await (const page of this.#overlaidPages(span, scan)) {
        for (const { key, bytes, write, stored } of page) {
          this.#checkOpen();
          if (scan.reverse) consumed.start = key;
          else consumed.end = successor(key);
          this.#readSpans.add(consumed);
          yield { key: bytes, value: scan.keysOnly ? undefined : write ? valueAfter(write, stored) : stored };
          if (--left === 0) return;
        }
      }
      this.#readSpans.add(Object.assign(consumed, span));
    } finally {
      state.hasEnded = true;
    }
  }

  /** The keys that exist after the buffered writes, in the order of the scan. */
  async *#overlaidPages(span: Span, scan: Scan): AsyncGenerator<Overlaid[], void> {
    const precedes = scan.reverse ? (a: Key, b: Key) => a > b : (a: Key, b: Key) => a < b;
    const deletedSpans = [...this.#deletedSpans];
    const writes = new Map(this.#writes.entries().filter(([key]) => contains(span, key)));
    // The next one is the last, from where it is popped.
    const written: Overlaid[] = Array.from(writes, ([key, write]) => ({ key, bytes: bytesOf(key), write }))
      .filter(({ write }) => write.base !== "deleted" || write.amount !== undefined)
      .sort((a, b) => (precedes(a.key, b.key) ? 1 : -1));
    for await (const rows of this.reader.pages(scan)) {
      const page: Overlaid[] = [];
      for (const row of rows) {
        const key = row.key.toString("latin1") as Key;
        for (let own = written.at(-1); own && !precedes(key, own.key); own = written.at(-1)) {
          page.push(own.key === key ? { ...own, stored: row.value } : own);
          written.pop();
        }
        if (writes.has(key) || deletedSpans.some((deleted) => contains(deleted, key))) continue;
        page.push({ key, bytes: row.key, stored: row.value });
      }
      yield page;
    }
    yield written.reverse();
  }

  #writeOf(key: Key): Write {
    const write = this.#writes.get(key);
    return write ?? { base: this.#deletedSpans.some((span) => contains(span, key)) ? "deleted" : "stored" };
  }

  #buffer(mutation: JsonMutation): void {
    this.#checkOpen();
    this.#mutations.push(mutation);
  }

  #checkOpen(): void {
    if (this.#ended) throw new Refused("the transaction has ended: await all its calls within its function");
  }
}

/** A loop always ends its scan, also at a `break`. A caller of `next` may leave it unfinished on purpose. */
interface ScanState {
  hasLoop: boolean;
  hasEnded: boolean;
}

interface ScannedEntry {
  key: Buffer;
  value?: Buffer | undefined;
}

/** A key of a scan, with the transaction's write to it and its value in the snapshot. */
interface Overlaid {
  key: Key;
  bytes: Buffer;
  write?: Write;
  stored?: Buffer;
}

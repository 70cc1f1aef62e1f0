// Reads of keys and ranges at one snapshot, page by page.

import { checkNoOptions } from "./arguments.ts";
import type { Cluster, Page, ReadRequest } from "./cluster.ts";
import { Refused } from "./errors.ts";
import { keyOf } from "./keys.ts";
import type { Bytes, Fields, Range, Row } from "./messages.ts";
import { decodeRow, encodeKey, encodeRange, rangeIn } from "./messages.ts";

export type ScanOptions = Range & {
  reverse?: boolean | undefined;
  /** The most rows that the scan yields. */
  limit?: number | undefined;
  keysOnly?: boolean | undefined;
};

/** The options of a scan, after their check. */
export interface Scan {
  range: Range;
  reverse: boolean | undefined;
  limit: number;
  keysOnly: boolean | undefined;
}

const PAGE_ROWS = 1000;
/** The server's limit for the ranges of a read, and for the rows of a page. */
const KEYS_MAX = 10_000;

/** Checks the arguments of a scan. The caller handles the fields `others` itself. */
export function scanOf(options: ScanOptions, extra: readonly unknown[], ...others: string[]): Scan {
  const range = rangeIn("a scan", options, ["reverse", "limit", "keysOnly", ...others]);
  checkNoOptions("a scan", extra);
  const { reverse, limit = Infinity, keysOnly } = options;
  if (limit === Infinity || (Number.isInteger(limit) && limit >= 0)) return { range, reverse, limit, keysOnly };
  throw new Refused(`the limit ${limit} is not a number of rows`);
}

/** Reads at the snapshot that it was given, or else at that of its first response. */
export class Reader {
  readonly #cluster: Cluster;
  readonly #signal: AbortSignal | undefined;
  #at: string | undefined;
  #firstRead: Promise<Page> | undefined;
  /** @internal The pages that were asked for and have not arrived. */
  openPages = 0;

  /** @internal */
  constructor(cluster: Cluster, signal: AbortSignal | undefined, at?: string) {
    this.#cluster = cluster;
    this.#signal = signal;
    this.#at = at;
  }

  /** The row of a key, if it exists. */
  async get(key: Bytes): Promise<Row | undefined> {
    return (await this.getMany([key]))[0];
  }

  /** One element for each key, which is undefined if the key is absent. */
  async getMany(keys: readonly Bytes[]): Promise<(Row | undefined)[]> {
    const wanted = keys.map(keyOf);
    const ranges = keys.map(encodeKey);
    const found = new Map<string, Row>();
    for (let first = 0; first < ranges.length; first += KEYS_MAX) {
      for await (const rows of this.#pages(ranges.slice(first, first + KEYS_MAX), KEYS_MAX, {})) {
        for (const row of rows) found.set(keyOf(row.key), row);
      }
    }
    return wanted.map((key) => found.get(key));
  }

  /** The rows of a range, in the order of their keys. It reads each page when the loop needs it. */
  scan(options: ScanOptions & { keysOnly?: false | undefined }): AsyncGenerator<Row, void>;
  scan(options: ScanOptions): AsyncGenerator<Omit<Row, "value"> & Partial<Row>, void>;
  scan(options: ScanOptions, ...extra: []): AsyncGenerator<Row, void> {
    return this.rows(scanOf(options, extra));
  }

  /** @internal */
  async *rows(scan: Scan): AsyncGenerator<Row, void> {
    let left = scan.limit;
    if (left === 0) return;
    for await (const rows of this.pages(scan)) {
      for (const row of rows) {
        yield row;
        if (--left === 0) return;
      }
    }
  }

  /** @internal The pages of a whole range. The limit only sets the size of the first one. */
  pages({ range, reverse, limit, keysOnly }: Scan): AsyncGenerator<Row[], void> {
    return this.#pages([encodeRange(range)], Math.min(limit, PAGE_ROWS), { reverse, keys_only: keysOnly });
  }

  /** @internal The name of the snapshot. */
  async pin(): Promise<string> {
    return this.#at || (await this.#read({})).at;
  }

  async *#pages(ranges: Fields[], limit: number, request: ReadRequest): AsyncGenerator<Row[], void> {
    while (ranges.length > 0) {
      this.openPages++;
      const page = await this.#read({ ...request, ranges, limit }).finally(() => this.openPages--);
      yield page.rows.map(decodeRow) as Row[];
      ranges = page.rest;
      // Pages grow, so that a transaction with a small limit soon gets past the rows that it has deleted.
      if (limit < PAGE_ROWS) limit = Math.min(2 * limit, PAGE_ROWS);
    }
  }

  async #read(request: ReadRequest): Promise<Page> {
    // Concurrent reads wait for the first, whose response names the snapshot.
    while (this.#firstRead) await this.#firstRead;
    if (this.#at) return await this.#cluster.read({ ...request, at: this.#at }, this.#signal);
    this.#firstRead = this.#cluster.read(request, this.#signal);
    try {
      const page = await this.#firstRead;
      this.#at = page.at;
      return page;
    } finally {
      this.#firstRead = undefined;
    }
  }
}

/** The database at one moment. It holds nothing on the server, and need not be closed. */
export class Snapshot extends Reader {
  /** The name of the snapshot, for `snapshot` and `watch` in any client. */
  readonly at: string;

  /** @internal */
  constructor(cluster: Cluster, signal: AbortSignal | undefined, at: string) {
    super(cluster, signal, at);
    this.at = at;
  }
}

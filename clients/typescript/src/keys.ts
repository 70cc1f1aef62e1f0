// Keys and ranges in a form that JavaScript can compare and use in a `Map`.

import { type Bytes, PLAIN_TEXT, type Range, toBuffer } from "./messages.ts";

/** A string with one character for each byte of a key. Such strings have the order of their keys. */
export type Key = string & { readonly brand: unique symbol };

/** The keys from `start` up to but without `end`. */
export interface Span {
  start: Key;
  end: Key | undefined;
}

/** The server's limit for a key, and for the bound of a range. */
const KEY_BYTES_MAX = 8192;

export function keyOf(bytes: Bytes): Key {
  return (typeof bytes === "string" && PLAIN_TEXT.test(bytes) ? bytes : toBuffer(bytes).toString("latin1")) as Key;
}

export function bytesOf(key: Key): Buffer {
  return Buffer.from(key, "latin1");
}

/** The first key after all keys with a prefix, if there is one. */
function prefixEnd(prefix: Key): Key | undefined {
  const bytes = bytesOf(prefix);
  const last = bytes.findLastIndex((byte) => byte < 0xff);
  if (last < 0) return undefined;
  return (prefix.slice(0, last) + String.fromCharCode(prefix.charCodeAt(last) + 1)) as Key;
}

export function successor(key: Key): Key | undefined {
  return key.length < KEY_BYTES_MAX ? (`${key}\0` as Key) : prefixEnd(key);
}

/** Converts a range that `rangeIn` has returned. */
export function spanOf(range: Range): Span {
  if ("key" in range) return { start: keyOf(range.key), end: successor(keyOf(range.key)) };
  if ("prefix" in range) return { start: keyOf(range.prefix), end: prefixEnd(keyOf(range.prefix)) };
  return {
    start: keyOf("start" in range ? range.start : ""),
    end: range.end === undefined ? undefined : keyOf(range.end),
  };
}

export function rangeOf({ start, end }: Span): Range {
  return end === undefined ? { start: bytesOf(start) } : { start: bytesOf(start), end: bytesOf(end) };
}

export function contains({ start, end }: Span, key: Key): boolean {
  return start <= key && (end === undefined || key < end);
}

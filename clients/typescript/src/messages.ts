// The values that a program passes and receives, and their form in JSON.

import { Refused } from "./errors.ts";

/** A key or a value. Text stands for its UTF-8. */
export type Bytes = string | Uint8Array;

/** The keys with a prefix, or those from `start` up to but without `end`. */
export interface Range {
  prefix?: Bytes | undefined;
  start?: Bytes | undefined;
  end?: Bytes | undefined;
}

export interface Row {
  key: Buffer;
  value: Buffer;
  /** The timestamp of the commit that wrote the row. */
  version: bigint;
}

/** A row that was written or deleted. */
export interface Change extends Omit<Row, "value"> {
  /** Undefined for a deletion. */
  value: Buffer | undefined;
}

export type Mutation =
  { put: { key: Bytes; value: Bytes } } | { delete: Bytes | Range } | { add: { key: Bytes; amount: bigint | number } };

export interface Condition {
  key: Bytes;
  /** With `0n`, the key must be absent. */
  version: bigint;
}

export interface Commit {
  /** The version of all rows that the commit has written. */
  version: bigint;
  /** The first snapshot that has the commit. */
  at: string;
}

type Field = "key" | "value" | "prefix" | "start" | "end";

/** A range, a row, a condition, a put or an add in JSON. */
export type Fields = { [name in Field | `${Field}_b64` | "version" | "amount"]?: string };
export type JsonRow = Fields & { version: string };
export type JsonMutation = { put: Fields } | { delete: Fields } | { add: Fields };

/** Text that is its own UTF-8 and needs no escapes. Escapes could push a valid commit over the limit for JSON. */
export const PLAIN_TEXT = /^[ !#-[\]-~]*$/;

export function isBytes(value: unknown): value is Bytes {
  return typeof value === "string" || value instanceof Uint8Array;
}

export function toBuffer(bytes: Bytes): Buffer {
  if (!isBytes(bytes)) throw new Refused(`a key or a value is a string or a Uint8Array, not ${typeof bytes}`);
  if (typeof bytes !== "string") return Buffer.from(bytes.buffer, bytes.byteOffset, bytes.byteLength);
  // Node.js would replace the surrogate, and different keys would become one.
  if (!bytes.isWellFormed()) throw new Refused("the text has a lone surrogate, so it has no form in UTF-8");
  return Buffer.from(bytes);
}

function withField(fields: Fields, name: Field, bytes: Bytes): Fields {
  if (typeof bytes === "string" && PLAIN_TEXT.test(bytes)) fields[name] = bytes;
  else fields[`${name}_b64`] = toBuffer(bytes).toString("base64");
  return fields;
}

export function encodeKey(key: Bytes): Fields {
  return withField({}, "key", key);
}

/** A range without any field gets `unbounded`. The server refuses the default, so a typing error deletes nothing. */
export function encodeRange(range: Range, unbounded: Fields = {}): Fields {
  const fields: Fields = {};
  for (const name of ["prefix", "start", "end"] as const) {
    if (range[name] !== undefined) withField(fields, name, range[name]);
  }
  return Object.keys(fields).length > 0 ? fields : unbounded;
}

export function encodeCondition({ key, version }: Condition): Fields {
  return { ...encodeKey(key), version: String(version) };
}

export function encodeMutation(mutation: Mutation): JsonMutation {
  if ("put" in mutation) return { put: withField(encodeKey(mutation.put.key), "value", mutation.put.value) };
  if ("delete" in mutation) {
    return { delete: isBytes(mutation.delete) ? encodeKey(mutation.delete) : encodeRange(mutation.delete) };
  }
  const { key, amount } = mutation.add;
  if (typeof amount !== "bigint" && !Number.isSafeInteger(amount)) {
    throw new Refused(`the amount ${amount} is neither a bigint nor a safe integer`);
  }
  return { add: { ...encodeKey(key), amount: String(amount) } };
}

export function decodeBytes(text: string | undefined, base64: string | undefined): Buffer | undefined {
  if (text !== undefined) return Buffer.from(text);
  return base64 === undefined ? undefined : Buffer.from(base64, "base64");
}

export function decodeRow(row: JsonRow): Change {
  return {
    key: decodeBytes(row.key, row.key_b64) as Buffer,
    value: decodeBytes(row.value, row.value_b64),
    version: BigInt(row.version),
  };
}

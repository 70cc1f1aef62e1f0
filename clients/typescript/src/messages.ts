// The values that a program passes and receives, and their form in JSON.

import { checkFields, typeName } from "./arguments.ts";
import { Refused } from "./errors.ts";

/** A key or a value. Text stands for its UTF-8. */
export type Bytes = string | Uint8Array;

/** One key, the keys with a prefix, or those from `start` up to but without `end`. `{ prefix: "" }` has all keys. */
export type Range = { key: Bytes } | { prefix: Bytes } | { start: Bytes; end?: Bytes } | { end: Bytes };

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

const RANGE_FIELDS = ["key", "prefix", "start", "end"] as const;

export function isBytes(value: unknown): value is Bytes {
  return typeof value === "string" || value instanceof Uint8Array;
}

export function toBuffer(bytes: Bytes): Buffer {
  if (!isBytes(bytes)) throw new Refused(`a key or a value is a string or a Uint8Array, not ${typeName(bytes)}`);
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

/** The range in an object that may also have the fields `others`. A field that is undefined is refused. */
export function rangeIn(what: string, object: Range, others: readonly string[] = []): Range {
  checkFields(what, object, [...RANGE_FIELDS, ...others]);
  const fields: Partial<Record<Field, Bytes>> = object;
  const names = RANGE_FIELDS.filter((name) => name in fields);
  if (names.length !== 1 && names.join() !== "start,end") {
    throw new Refused(`${what} takes either a key, or a prefix, or a start and an end; { prefix: "" } has all keys`);
  }
  for (const name of names) {
    if (!isBytes(fields[name])) {
      throw new Refused(`the ${name} of ${what} is a string or a Uint8Array, not ${typeName(fields[name])}`);
    }
  }
  if (fields.key?.length === 0) throw new Refused(`the key of ${what} must not be empty`);
  return Object.fromEntries(names.map((name) => [name, fields[name]])) as Range;
}

/** Encodes a range that `rangeIn` has returned, or that the client has made. */
export function encodeRange(range: Range): Fields {
  const fields: Fields = {};
  for (const [name, bytes] of Object.entries(range)) withField(fields, name as Field, bytes);
  return fields;
}

export function encodeCondition(condition: Condition): Fields {
  checkFields("a condition", condition, ["key", "version"]);
  return { ...encodeKey(condition.key), version: String(condition.version) };
}

export function encodeMutation(mutation: Mutation): JsonMutation {
  checkFields("a mutation", mutation, ["put", "delete", "add"]);
  if (Object.keys(mutation).length !== 1) throw new Refused("a mutation is either a put, or a delete, or an add");
  if ("put" in mutation) {
    checkFields("a put", mutation.put, ["key", "value"]);
    return { put: withField(encodeKey(mutation.put.key), "value", mutation.put.value) };
  }
  if ("delete" in mutation) {
    const keys = mutation.delete;
    return { delete: isBytes(keys) ? encodeKey(keys) : encodeRange(rangeIn("a deletion", keys)) };
  }
  checkFields("an add", mutation.add, ["key", "amount"]);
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

// Checks of what a program passes. Node.js checks no types, and an option that is ignored would widen a call.

import { Refused } from "./errors.ts";

export function typeName(value: unknown): string {
  if (value === null) return "null";
  if (ArrayBuffer.isView(value)) return "bytes";
  if (value instanceof Map) return "Map";
  if (value instanceof Promise) return "Promise";
  return Array.isArray(value) ? "array" : typeof value;
}

/** Refuses what is no object, and an object with an unknown field. `what` names it in the error. */
export function checkFields(what: string, object: object, known: readonly string[]): void {
  const found = typeName(object);
  if (found !== "object") {
    throw new Refused(`${what} takes an object with the fields ${known.join(", ")}, not ${found}`);
  }
  for (const name in object) {
    if (!known.includes(name)) throw new Refused(`${what} has no field "${name}", only ${known.join(", ")}`);
  }
}

/** Refuses arguments after the last parameter of a call, except the index and the array that `forEach` adds. */
export function checkNoOptions(what: string, extra: readonly unknown[]): void {
  if (extra[0] === undefined || (typeof extra[0] === "number" && Array.isArray(extra[1]))) return;
  throw new Refused(`${what} takes no further argument`);
}

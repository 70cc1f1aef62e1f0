// Checks of what a program passes. Node.js checks no types, and an option that is ignored would widen a call.

import { Refused } from "./errors.ts";

export function typeName(value: unknown): string {
  if (value === null) return "null";
  return Array.isArray(value) ? "array" : typeof value;
}

/** Refuses what is no object, and an object with an unknown field. `what` names it in the error. */
export function checkFields(what: string, object: object, known: readonly string[]): void {
  if (typeName(object) !== "object" || ArrayBuffer.isView(object)) {
    const found = ArrayBuffer.isView(object) ? "bytes" : typeName(object);
    throw new Refused(`${what} takes an object with the fields ${known.join(", ")}, not ${found}`);
  }
  for (const name in object) {
    if (!known.includes(name)) throw new Refused(`${what} has no field "${name}", only ${known.join(", ")}`);
  }
}

/** Refuses options that are passed after the last parameter of a call. */
export function checkNoOptions(what: string, extra: readonly unknown[]): void {
  if (typeName(extra[0]) === "object") throw new Refused(`${what} takes no further argument with options`);
}

// The errors of the client. Each class calls for a different reaction of the program.

/** The base of all errors of this client. */
export class FlotillaError extends Error {
  override readonly name: string = this.constructor.name;
}

/** An error that names a key. */
class KeyError extends FlotillaError {
  /** Up to the first 2 KiB of the key, if the server has named one. */
  readonly key: Buffer | undefined;

  constructor(message: string, key?: Buffer) {
    super(message);
    this.key = key;
  }
}

/** Other commits have changed what the transaction read, in every run until the timeout. Nothing was written. */
export class Conflict extends KeyError {}

/** A key does not have the required version. Nothing was written. */
export class ConditionFailed extends KeyError {}

/** The snapshot is garbage-collected, before a recovery or a restore, or of another cluster. Read anew. */
export class TooOld extends FlotillaError {}

/** The request is invalid or not permitted. Nothing was written. */
export class Refused extends FlotillaError {}

/** No endpoint has served the call within the timeout. Nothing was written. */
export class Unavailable extends FlotillaError {}

/** The commit may have taken effect, or may still do so, but at most once. */
export class UnknownOutcome extends FlotillaError {}

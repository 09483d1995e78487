// Checks what plain JavaScript passes in, where no compiler sees a misspelt option, and describes
// what the application's own functions throw.

/** A message is cut at this length, so that a dead letter has room for the stack. */
const MESSAGE_CHARACTERS_MAX = 1_000;
const CAUSES_MAX = 4;

/** Throws unless `options` is an object with no other options than `names`, separated by spaces. */
export function checkOptions(call: string, options: unknown, names: string): void {
  if (tagOf(options) !== "Object") throw new TypeError(`the options of ${call} are an object`);
  const known = names.split(" ");
  for (const name of Object.keys(options as object)) {
    if (!known.includes(name)) throw new TypeError(`${call} has no option ${name}`);
  }
}

/** Throws for a result that does its work only when it is iterated. */
export function refuseUnrun(result: unknown): void {
  const tag = tagOf(result);
  if (["Generator", "AsyncGenerator", "Iterator Helper"].includes(tag)) {
    throw new TypeError(`the handler returned [object ${tag}], which was never run`);
  }
}

/** The error and its causes, each with its stack. */
export function withStack(error: unknown): string {
  const lines = [];
  for (let number = 0; number <= CAUSES_MAX && (!number || error !== undefined); number++) {
    lines.push(`${number ? "caused by " : ""}${messageOf(error).slice(0, MESSAGE_CHARACTERS_MAX)}`);
    const { stack, cause } = Object(error) as { stack?: unknown; cause?: unknown };
    // V8 begins a stack with the message, and its frames with "at". Other engines have only frames.
    const frames = typeof stack === "string" && stack.match(/^(\s+at .*|\S*@.*:\d+)$/gm);
    lines.push(...(frames || []));
    error = cause;
  }
  return lines.join("\n");
}

function messageOf(error: unknown): string {
  try {
    const text = String(error);
    return text === "[object Object]" ? JSON.stringify(error) : text;
  } catch {
    return `[object ${tagOf(error)}]`;
  }
}

function tagOf(value: unknown): string {
  return Object.prototype.toString.call(value).slice("[object ".length, -1);
}

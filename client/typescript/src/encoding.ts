// Base64, UUIDs and path segments, with only what both Node.js and browsers have.

export function toBase64(value: string | Uint8Array): string {
  return (typeof value === "string" ? new TextEncoder().encode(value) : value).toBase64();
}

/** `crypto.randomUUID` is missing on pages without TLS. */
export function uuid(): string {
  const hex = crypto.getRandomValues(new Uint8Array(15)).toHex();
  return hex.replace(/(.{8})(.{4})(.{3})(.{3})/, "$1-$2-4$3-a$4-");
}

/** Encodes a name for a path, in which it must not lead to another resource. */
export function segment(name: string): string {
  if (["", ".", ".."].includes(name)) throw new RangeError(`"${name}" is not a name`);
  return encodeURIComponent(name);
}

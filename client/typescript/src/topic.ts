// Creates and describes a topic.

import { segment } from "./encoding.js";
import { AccessError, QuipuError } from "./errors.js";
import { stringifyJson } from "./json.js";
import type { Transport } from "./transport.js";

export interface Topic {
  name: string;
  /** New for a topic that is created again, restored or recovered. Older nodes don't tell it. */
  id: string | null;
  partitions: number;
  replicas: number;
  settings: Record<string, string>;
  /** The nearest first. */
  ancestors: Ancestor[];
}

/** An earlier topic that a later one was restored or recovered from. */
export interface Ancestor {
  id: string;
  /** The moment as of which it was restored; `null` if it was recovered. */
  asOfMs: number | null;
  /** For each partition, both topics have the same records below this offset. */
  endOffsets: number[];
}

interface TopicJson extends Omit<Topic, "id" | "ancestors"> {
  id?: string;
  ancestors?: { id: string; as_of_ms: number | null; end_offsets: number[] }[];
}

export interface TopicOptions {
  /** Default: 1. */
  partitions?: number;
  settings?: Record<string, string>;
}

const UNITS = new Map([
  ...Object.entries({ ms: 1, s: 1_000, m: 60_000, h: 3_600_000, d: 86_400_000 }),
  ...Object.entries({ KiB: 2 ** 10, MiB: 2 ** 20, GiB: 2 ** 30, TiB: 2 ** 40 }),
]);

export async function createTopic(transport: Transport, name: string, options: TopicOptions) {
  let problem;
  try {
    await transport.call("POST", "/v1/topics", { body: stringifyJson({ name, ...options }) });
    return;
  } catch (error) {
    if (!(error instanceof QuipuError && error.code === "TOPIC_EXISTS")) throw error;
    problem = error.problem;
  }
  const { settings, ...counts } = options;
  const wanted = Object.entries({ ...settings, ...counts }).filter(([, value]) => value);
  if (!wanted.length) return;
  const existing = await describeTopic(transport, name).catch((error: unknown) => {
    if (!(error instanceof AccessError)) throw error;
    transport.warn(`topic ${name} exists, perhaps with other settings: ${error.message}`);
  });
  if (!existing) return;
  const { partitions, replicas } = existing;
  const shown = Object.entries({ ...existing.settings, partitions, replicas });
  const actual = new Map<string, string | number>(shown);
  actual.set("max.message.bytes", actual.get("max.batch.bytes")!);
  if (actual.has("retention.ms")) actual.set("proofs", actual.get("proofs") ?? "off");
  // Without a permission the description lacks this one. With it, only those that are not set.
  const isKnown = (name: string) => actual.has(name) || actual.has("retention.ms");
  const differences = wanted
    .filter(([name, value]) => isKnown(name) && normal(actual.get(name) ?? "") !== normal(value))
    .map(([name, value]) => `${name}=${actual.get(name) ?? "(not set)"} instead of ${value}`);
  const detail = `topic ${name} exists with ${differences.join(", ")}`;
  // Without unique ids, each repeat of an append would be stored again.
  if (settings?.ids === "unique" && existing.settings.ids !== "unique") {
    throw new QuipuError({ ...problem, detail });
  }
  if (differences.length) transport.warn(detail);
}

export async function describeTopic(transport: Transport, name: string): Promise<Topic> {
  const json = await transport.call<TopicJson>("GET", `/v1/topics/${segment(name)}`);
  const ancestors = (json.ancestors ?? []).map((it) => ({
    id: it.id,
    asOfMs: it.as_of_ms,
    endOffsets: it.end_offsets,
  }));
  return { ...json, id: json.id ?? null, ancestors };
}

/** A setting's value without its unit, or with its items sorted. */
function normal(value: string | number): string {
  const [, digits, unit = ""] = /^(\d+)([a-z]+)$/i.exec(`${value}`) ?? [];
  const factor = UNITS.get(unit);
  if (factor) return `${Number(digits) * factor}`;
  const items = `${value}`.split(",").map((item) => item.trim());
  return items.sort().join();
}

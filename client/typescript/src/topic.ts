// A topic's description, and which events it shares with the topics that it was restored from.

import { segment } from "./encoding.js";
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

export async function describeTopic(transport: Transport, name: string): Promise<Topic> {
  const json = await transport.call<TopicJson>("GET", `/v1/topics/${segment(name)}`);
  const ancestors = (json.ancestors ?? []).map((it) => ({
    id: it.id,
    asOfMs: it.as_of_ms,
    endOffsets: it.end_offsets,
  }));
  return { ...json, id: json.id ?? null, ancestors };
}

/** The id of the topic to which the event at this offset was first appended. */
export function firstTopicId(topic: Topic, partition: number, offset: number): string | null {
  const having = topic.ancestors.filter((it) => offset < (it.endOffsets[partition] ?? 0));
  return having.at(-1)?.id ?? topic.id;
}

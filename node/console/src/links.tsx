// Links to topics, groups, keys, tags and events, and names that wrap when they are long.

import type { EventJson } from "client/events";
import { href } from "./address";

export type Keyed = Pick<EventJson, "key" | "key_base64">;

/** Shorter text stays on one line. */
const LONG_CHARACTERS = 26;
/** A key can have megabytes. */
const KEY_CHARACTERS_MAX = 200;

export function wrapped(text: string) {
  return text.length > LONG_CHARACTERS ? <span class="long">{text}</span> : text;
}

export const topicLink = (topic: string) => <a href={href("topic", { topic })}>{wrapped(topic)}</a>;

export const groupLink = (group: string) => <a href={href("group", { group })}>{wrapped(group)}</a>;

export function keyLink(topic: string, { key, key_base64 }: Keyed) {
  if (key === null && !key_base64) return "–";
  const text = key ?? key_base64 ?? "";
  const shown = text.length > KEY_CHARACTERS_MAX ? `${text.slice(0, KEY_CHARACTERS_MAX)}…` : text;
  return (
    <a href={href("key", { topic, key, key_base64 })}>
      {key ? wrapped(shown) : <i>{wrapped(shown || "empty")}</i>}
    </a>
  );
}

export const tagLink = (topic: string, tag: string) => (
  <a href={href("topic", { topic, tab: "Tags", tags: tag })}>{wrapped(tag)}</a>
);

export function eventHref({ topic, partition, offset }: EventJson): string {
  return href("event", { topic, partition, offset });
}

/** One below the other. */
export function linkList(names: string[], link: (name: string) => preact.ComponentChild, most = 3) {
  if (!names.length) return null;
  return (
    <>
      {names.slice(0, most).map((name) => (
        <div>{link(name)}</div>
      ))}
      {names.length > most && <div class="dim">and {names.length - most} more</div>}
    </>
  );
}

/** Shows what stands between backticks as code. */
export function withCode(text: string) {
  return text.split("`").map((part, index) => (index % 2 ? <code>{part}</code> : part));
}

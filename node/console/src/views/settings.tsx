// A topic's settings, each of which can be changed in its row, and the topic's deletion.

import { useState } from "preact/hooks";
import { href, type Params } from "../address";
import { send } from "../api";
import { Field, Form } from "../form";
import { wrapped } from "../links";
import { parseSetting, showSetting } from "../settings";
import { type Columns, Table } from "../table";
import type { TabProps } from "./topic";

const MEANINGS = new Map(
  Object.entries({
    "retention.ms": "How long events are kept.",
    "retention.bytes": "How much of each partition is kept.",
    "cleanup.policy": "delete: retention applies. compact: each key's last event stays.",
    "max.batch.bytes": "The largest batch, and so the largest event.",
    "checkpoint.bytes": "Retention deletes in steps of this size.",
    "checkpoint.ms": "Retention deletes in steps of this time.",
    keys: "indexed: keys have versions and states. It can't be turned off.",
    events: "indexed: events can be traced by their ids.",
    tags: "indexed: events can be found by their tags, and appends can have conditions on them.",
    "event.tags.paths": "The fields of the data from which new events get tags.",
    ids: "unique: an event with a known id is not appended again.",
    "ids.window.ms": "How long ids are remembered.",
    "expected.version.header": "renamed: a copy of an event does not carry its condition.",
    "message.timestamp.type": "Whether events keep the producer's time, or get that of the append.",
    "message.timestamp.before.max.ms": "How far a producer's time may lie in the past.",
    "message.timestamp.after.max.ms": "How far a producer's time may lie in the future.",
    partitioner: "The hash that chooses a key's partition.",
    accept: "A condition that every appended event must meet.",
    "latency.p99": "The latency target of appends.",
    "remote.storage.enable": "Whether old events move to the object store.",
  }),
);

/** These are chosen when the topic is created. */
const FIXED = /^(checkpoint|ids)\b/;

const DELETES = /^(retention|cleanup)\./;

/** A retention as a number. Anything else is NaN, which is neither more nor less. */
const limitOf = (value?: string) => (value === "-1" ? Infinity : Number(value || NaN));

export function Settings({ topic, path, reload }: TabProps) {
  const [edited, edit] = useState<string>();
  const change = async (name: string, text = "") => {
    const settings = { [name]: parseSetting(name, text) };
    const question = `Set ${name} to ${text || "its default"}? That may delete events for good.`;
    const keepsMore = limitOf(settings[name]) >= limitOf(topic.settings[name]);
    if (DELETES.test(name) && !keepsMore && !confirm(question)) return;
    await send("PATCH", path, { body: JSON.stringify({ settings }) });
    edit(undefined);
    reload();
    return `${name} is ${text ? "changed" : "reset"}.`;
  };
  const columns: Columns<[string, string]> = {
    Setting: ([name]) => <code>{name}</code>,
    Value: ([name, value]) =>
      name === edited ? (
        <Form button="Save" submit={({ value }) => change(name, value)}>
          <Field
            label="New value; empty for the default"
            name="value"
            focused
            value={showSetting(name, value)}
          />
        </Form>
      ) : (
        <span title={value}>{wrapped(showSetting(name, value))}</span>
      ),
    Meaning: ([name]) => <span class="long dim">{MEANINGS.get(name)}</span>,
    Actions: ([name]) =>
      FIXED.test(name) ? (
        <span class="dim">fixed</span>
      ) : (
        <button class="small" onClick={() => edit(name === edited ? undefined : name)}>
          {name === edited ? "Cancel" : "Change"}
        </button>
      ),
  };
  const remove = () => send("DELETE", path).then(() => location.assign(href("topics")));
  return (
    <>
      <section>
        <Table rows={Object.entries(topic.settings)} columns={columns} rowKey={([name]) => name} />
      </section>
      <div class="columns">
        <section>
          <h2>Set another</h2>
          <Form button="Set" submit={({ name = "", value }: Params) => change(name.trim(), value)}>
            <Field label="Setting" name="name" suggestions={[...MEANINGS.keys()]} required wide />
            <Field label="Value" name="value" />
          </Form>
        </section>
        <section>
          <h2>Delete the topic</h2>
          <p>This deletes all its events, and can't be undone.</p>
          <Form button="Delete" confirm={topic.name} submit={remove} />
        </section>
      </div>
    </>
  );
}

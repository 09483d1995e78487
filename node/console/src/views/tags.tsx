// The events with some tags and types, from a topic's index. And the erasure of a tag.

import type { EventJson } from "client/events";
import type { TagPageJson } from "client/tags";
import { changed, type Params } from "../address";
import { send, useLoad } from "../api";
import { Choice, Field, Form } from "../form";
import { eventHref, wrapped } from "../links";
import { Loaded, PAGE_ROWS, Table } from "../table";
import { eventColumns, ORDERS } from "./events";
import { Erase } from "./keys";
import type { TabProps } from "./topic";

/** A node may end a page early, so the view joins up to so many of its answers. */
const PAGES_MAX = 10;

export function Tags(props: TabProps) {
  const { topic, params } = props;
  const tags = listOf(params.tags);
  const tag = tags.length === 1 ? tags[0] : undefined;
  return (
    <>
      {topic.settings.tags === "indexed" ? <Search {...props} /> : <NotIndexed tags={tags} />}
      {tag && topic.settings.keys !== "indexed" && (
        <Erase key={tag} title="Erase the tag" topic={topic.name} name={tag} subject={{ tag }}>
          This erases all events with the tag, whatever their types and other tags, their copies and
          their backup, and can't be undone.
        </Erase>
      )}
    </>
  );
}

function NotIndexed({ tags }: { tags: string[] }) {
  const where = tags.map((tag) => `${JSON.stringify(tag)} in tags`).join(" && ");
  return (
    <section>
      <p>To search by tags, set tags to indexed. That needs a topic of one partition.</p>
      {where && (
        <p>
          Without the index, <a href={changed({ tab: null, tags: null, where })}>a filter</a> finds
          the events with {wrapped(tags.join(", "))}.
        </p>
      )}
    </section>
  );
}

function Search({ path, params }: TabProps) {
  const { tags, types, order = "newest", cursor } = params;
  const query = [{ tags: listOf(tags), types: listOf(types) }];
  const backward = order === "newest";
  const load = async (signal: AbortSignal) => {
    const events: EventJson[] = [];
    let [offset, more] = [cursor ? Number(cursor) : undefined, true];
    for (let left = PAGES_MAX; left && more && events.length < PAGE_ROWS; left--) {
      const bound = backward ? { before_offset: offset } : { from_offset: offset };
      const body = JSON.stringify({ query, backward, ...bound, limit: PAGE_ROWS - events.length });
      const call = { body, signal, isRead: true };
      const page = await send<TagPageJson>("POST", `${path}/tags/query`, call);
      events.push(...page.events);
      [offset, more] = [backward ? page.start_offset : page.next_offset, page.more];
    }
    return { events, next: more ? offset : undefined };
  };
  const found = useLoad(JSON.stringify([query, backward, cursor]), load);
  const find = (fields: Params) => {
    const next = changed({ ...fields, cursor: null });
    if (next === location.hash) found.reload();
    location.assign(next);
  };
  return (
    <section>
      <Form button="Find" submit={find}>
        <Field label="All of these tags" name="tags" value={tags} hint="order:7, user:ada" wide />
        <Field label="One of these types" name="types" value={types} hint="any" wide />
        <Choice label="Order" name="order" value={order} options={ORDERS} submits />
      </Form>
      <Loaded of={found}>
        {({ events, next }) => (
          <>
            <Table
              rows={events}
              columns={eventColumns(events)}
              rowKey={eventHref}
              empty={next ? "No events so far. The next page searches further." : "No events."}
            />
            <div class="row pager">
              {cursor && <a href={changed({ cursor: null })}>First page</a>}
              {next !== undefined && <a href={changed({ cursor: next })}>Next page</a>}
            </div>
          </>
        )}
      </Loaded>
    </section>
  );
}

/** A tag may have white space inside it, so only commas separate. */
function listOf(text = ""): string[] {
  return text
    .split(",")
    .map((item) => item.trim())
    .filter(Boolean);
}

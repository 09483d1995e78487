// Users, tokens, permissions and quotas, with their forms, and the audit.

import type { EventJson } from "client/events";
import { href, type Params } from "../address";
import { send, useGet } from "../api";
import { Action, Check, Choice, Field, Form } from "../form";
import { bytes, count, time } from "../format";
import { eventHref } from "../links";
import { parseSetting } from "../settings";
import { type Columns, Loaded, Table } from "../table";
import { Events } from "./events";

interface Tables {
  security: string;
  users: { name: string; has_password: boolean }[];
  tokens: { id: string; user: string; ends_ms: number }[];
  rules: { user: string; operation: string; resource: string; host: string; deny: boolean }[];
  quotas: { holder: string; bytes_in: number; bytes_out: number; requests: number }[];
}

const TABS = { Permissions, Users, Quotas, Audit };

const OPERATIONS = {
  consumer: "consumer: read a topic or group",
  producer: "producer: append to a topic",
  operator: "operator: run the cluster",
  admin: "admin: everything",
  ...Object.fromEntries(
    "read write create delete alter describe describe-configs alter-configs cluster-action all"
      .split(" ")
      .map((operation) => [operation, operation]),
  ),
};

const field = (name: string) => (event: EventJson) =>
  String((event.data as Params | null)?.[name] ?? "");

const AUDIT_COLUMNS: Columns<EventJson> = {
  Time: (event) => <a href={eventHref(event)}>{time(event.time)}</a>,
  Who: field("who"),
  From: field("from"),
  Kind: (event) => event.type?.replace("quipu.audit.", ""),
  What: field("what"),
  Outcome: field("outcome"),
};

export function Access({ params }: { params: Params }) {
  const tables = useGet<Tables>("/v1/access", {}, 10_000);
  const tabs = Object.entries(TABS);
  const Tab = tabs.find(([name]) => name === params.tab)?.[1] ?? Permissions;
  const isOff = tables.data?.security === "off";
  return (
    <>
      <h1>Access</h1>
      <nav aria-label="Access">
        {tabs.map(([tab, view]) => (
          <a href={href("access", { tab })} aria-current={view === Tab}>
            {tab}
          </a>
        ))}
      </nav>
      {isOff && (
        <p class="notice warning">
          Security is off: every client may do everything, and there is no audit.
        </p>
      )}
      {Tab === Audit ? (
        (tables.data ?? tables.error) && !isOff && <Audit params={params} />
      ) : (
        <Loaded of={tables}>{(tables) => <Tab {...tables} params={params} />}</Loaded>
      )}
    </>
  );
}

function Permissions({ users, rules }: Tables) {
  const columns: Columns<Tables["rules"][0]> = {
    User: (rule) => rule.user,
    Effect: ({ deny }) => (deny ? <b class="critical">deny</b> : "allow"),
    Operation: (rule) => rule.operation,
    Resource: (rule) => rule.resource,
    Host: (rule) => rule.host,
    Actions: (rule) => (
      <Action
        ask={`Remove ${rule.operation} on ${rule.resource} for ${rule.user}?`}
        run={() => change({ remove_rules: [rule] })}
      >
        Remove
      </Action>
    ),
  };
  const add = async ({ user: typed = "", operation, resources, host, deny }: Params) => {
    const user = typed.trim();
    if (user !== "*" && !user.includes(":") && !users.some(({ name }) => name === user)) {
      throw new Error(
        `There is no user ${user}. Add the user first, or name one of an issuer as ISSUER:${user}.`,
      );
    }
    const rule = { user, operation, host, deny: !!deny };
    const named = resources?.split(",").map((resource) => resource.trim()) ?? ["cluster"];
    await change({ add_rules: named.map((resource) => ({ ...rule, resource })) });
    return "The permissions apply within 5 s.";
  };
  return (
    <>
      <section>
        <h2>Add permissions</h2>
        <Form button="Add" submit={add}>
          <Field
            label="User"
            name="user"
            hint="ann, acme:ann, group:acme:/ops"
            suggestions={users.map((user) => user.name)}
            required
            wide
          />
          <Choice label="Role or operation" name="operation" options={OPERATIONS} />
          <Field
            label="Resources; none for the cluster"
            name="resources"
            hint="topic:orders, topic:shop.*, group:billing"
            wide
          />
          <Field label="Only from this address" name="host" hint="any" />
          <Check label="Deny" name="deny" />
        </Form>
      </section>
      <section>
        <Table rows={rules} columns={columns} rowKey={(rule) => JSON.stringify(rule)} />
      </section>
    </>
  );
}

function Users({ users, tokens }: Tables) {
  const userColumns: Columns<Tables["users"][0]> = {
    User: (user) => user.name,
    Password: (user) => (user.has_password ? "yes" : "no"),
    Actions: ({ name }) => (
      <Action
        ask={`Remove ${name}, with all tokens and permissions?`}
        run={() => change({ remove_users: [name] })}
      >
        Remove
      </Action>
    ),
  };
  const tokenColumns: Columns<Tables["tokens"][0]> = {
    Token: (token) => <code>{token.id}</code>,
    User: (token) => token.user,
    Ends: (token) => time(token.ends_ms),
    Actions: ({ id }) => (
      <Action ask={`Revoke the token ${id}?`} run={() => change({ remove_tokens: [id] })}>
        Revoke
      </Action>
    ),
  };
  const save = async ({ name = "", password }: Params) => {
    const isKnown = users.some((user) => user.name === name.trim());
    if (isKnown && !password) throw new Error(`There is a user ${name} already.`);
    await change({ set_users: [{ name: name.trim(), password }] });
    return isKnown ? `${name} has a new password.` : `${name} is added, without permissions.`;
  };
  const issue = async ({ user, days }: Params) => {
    const body = JSON.stringify({ user: user?.trim(), days: days && Number(days) });
    const { secret } = await send<{ secret: string }>("POST", "/v1/tokens", { body });
    dispatchEvent(new Event("changed"));
    return `The token is shown only this once:\n${secret}`;
  };
  return (
    <div class="columns">
      <section>
        <h2>Users</h2>
        <Form button="Save" submit={save}>
          <Field label="Name" name="name" required />
          <Field label="New password" name="password" type="password" hint="none" />
        </Form>
        <Table rows={users} columns={userColumns} rowKey={(user) => user.name} />
      </section>
      <section>
        <h2>Tokens</h2>
        <Form button="Make a token" submit={issue}>
          <Field
            label="For the user"
            name="user"
            suggestions={users.map((it) => it.name)}
            required
          />
          <Field label="Days" name="days" type="number" hint="90" />
        </Form>
        <Table rows={tokens} columns={tokenColumns} rowKey={(token) => token.id} />
      </section>
    </div>
  );
}

function Quotas({ quotas }: Tables) {
  const columns: Columns<Tables["quotas"][0]> = {
    Holder: (quota) => quota.holder,
    "In#": (quota) => bytes(quota.bytes_in || null),
    "Out#": (quota) => bytes(quota.bytes_out || null),
    "Requests#": (quota) => count(quota.requests || null),
    Actions: ({ holder }) => (
      <Action
        ask={`Remove the quota of ${holder}?`}
        run={() => change({ set_quotas: [{ holder }] })}
      >
        Remove
      </Action>
    ),
  };
  const set = ({ holder, ...texts }: Params) => {
    const limits = Object.entries(texts).flatMap(([name, text]) =>
      text ? [[name, Number(parseSetting(`quota.${name}`, text))] as const] : [],
    );
    if (!limits.length || limits.some(([, limit]) => !(limit >= 1))) {
      throw new Error("Give at least one limit, such as 10 MB or 500.");
    }
    return change({ set_quotas: [{ holder, ...Object.fromEntries(limits) }] });
  };
  return (
    <section>
      <h2>Quotas, in a second</h2>
      <Form button="Set" submit={set}>
        <Field label="Holder" name="holder" hint="user:NAME, client:ID or default" required wide />
        <Field label="Bytes in" name="bytes_in" hint="10 MB" />
        <Field label="Bytes out" name="bytes_out" />
        <Field label="Requests" name="requests" type="number" />
      </Form>
      <Table rows={quotas} columns={columns} rowKey={(quota) => quota.holder} />
    </section>
  );
}

function Audit({ params }: { params: Params }) {
  return (
    <Events topic={{ name: "_audit", partitions: 1 }} params={params} columns={AUDIT_COLUMNS} />
  );
}

async function change(changes: object) {
  await send("POST", "/v1/access", { body: JSON.stringify(changes) });
  dispatchEvent(new Event("changed"));
}

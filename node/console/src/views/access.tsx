// Users, rules, quotas and the audit.

import type { EventJson } from "client/events";
import type { Params } from "../address";
import { useGet } from "../api";
import { bytes, count } from "../format";
import { type Columns, Loaded, Table } from "../table";
import { eventHref, Events } from "./events";

interface Tables {
  security: string;
  users: { name: string; has_password: boolean }[];
  rules: { user: string; operation: string; resource: string; host: string; deny: boolean }[];
  quotas: { holder: string; bytes_in: number; bytes_out: number; requests: number }[];
}

const USER_COLUMNS: Columns<Tables["users"][0]> = {
  User: (user) => user.name,
  Password: (user) => (user.has_password ? "yes" : "no"),
};

const RULE_COLUMNS: Columns<Tables["rules"][0]> = {
  User: (rule) => rule.user,
  Effect: ({ deny }) => (deny ? <b class="critical">deny</b> : "allow"),
  Operation: (rule) => rule.operation,
  Resource: (rule) => rule.resource,
  Host: (rule) => rule.host,
};

const QUOTA_COLUMNS: Columns<Tables["quotas"][0]> = {
  Holder: (quota) => quota.holder,
  "In#": (quota) => bytes(quota.bytes_in || null),
  "Out#": (quota) => bytes(quota.bytes_out || null),
  "Requests#": (quota) => count(quota.requests || null),
};

const field = (name: string) => (event: EventJson) =>
  String((event.data as Params | null)?.[name] ?? "");

const AUDIT_COLUMNS: Columns<EventJson> = {
  Time: (event) => <a href={eventHref(event)}>{event.time}</a>,
  Who: field("who"),
  From: field("from"),
  Kind: (event) => event.type?.replace("quipu.audit.", ""),
  What: field("what"),
  Outcome: field("outcome"),
};

export function Access({ params }: { params: Params }) {
  const tables = useGet<Tables>("/v1/access", {}, 10_000);
  const isOff = tables.data?.security === "off";
  const from = params.from ?? "-30";
  return (
    <>
      <h1>Access</h1>
      {isOff && (
        <p class="notice warning">
          Security is off: every client may do everything, and there is no audit.
        </p>
      )}
      <Loaded of={tables}>
        {({ users, rules, quotas }) => (
          <div class="columns">
            <div>
              <section>
                <h2>Users</h2>
                <Table rows={users} columns={USER_COLUMNS} />
              </section>
              <section>
                <h2>Quotas, in a second</h2>
                <Table rows={quotas} columns={QUOTA_COLUMNS} />
              </section>
            </div>
            <section>
              <h2>Rules</h2>
              <Table rows={rules} columns={RULE_COLUMNS} />
            </section>
          </div>
        )}
      </Loaded>
      {(tables.data ?? tables.error) && !isOff && (
        <>
          <h2>Audit</h2>
          <Events
            topic={{ name: "_audit", partitions: 1 }}
            params={{ ...params, from }}
            columns={AUDIT_COLUMNS}
          />
        </>
      )}
    </>
  );
}

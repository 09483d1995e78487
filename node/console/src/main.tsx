// The console's frame: navigation, the login, and the view that the address names.

import { type ComponentType, render } from "preact";
import { useErrorBoundary, useLayoutEffect, useRef, useState } from "preact/hooks";
import { href, type Params, useAddress } from "./address";
import { login, setLogin } from "./api";
import { Field, Form } from "./form";
import { Failure } from "./table";
import { Access } from "./views/access";
import { Cluster } from "./views/cluster";
import { DeadLetters } from "./views/dead-letters";
import { OneEvent } from "./views/events";
import { Group, Groups } from "./views/groups";
import { Key } from "./views/key";
import { Overview } from "./views/overview";
import { Rules } from "./views/rules";
import { Sql } from "./views/sql";
import { Topic } from "./views/topic";
import { CreateTopic, Topics } from "./views/topics";
import { Trace } from "./views/trace";

const MENU = {
  Overview: "",
  Topics: "topics",
  Groups: "groups",
  Rules: "rules",
  "Dead letters": "letters",
  SQL: "sql",
  Cluster: "cluster",
  Access: "access",
};

/** Each view, with its item of the menu. */
const VIEWS = new Map<string, [ComponentType<{ params: Params }>, keyof typeof MENU]>([
  ["", [Overview, "Overview"]],
  ["topics", [Topics, "Topics"]],
  ["create", [CreateTopic, "Topics"]],
  ["topic", [Topic, "Topics"]],
  ["event", [OneEvent, "Topics"]],
  ["key", [Key, "Topics"]],
  ["trace", [Trace, "Topics"]],
  ["groups", [Groups, "Groups"]],
  ["group", [Group, "Groups"]],
  ["rules", [Rules, "Rules"]],
  ["letters", [DeadLetters, "Dead letters"]],
  ["sql", [Sql, "SQL"]],
  ["cluster", [Cluster, "Cluster"]],
  ["access", [Access, "Access"]],
]);

function Console() {
  const { view, params } = useAddress();
  const [needsLogin, setNeedsLogin] = useState(false);
  const main = useRef<HTMLElement>(null);
  const item = VIEWS.get(view)?.[1];
  const { key, key_base64, id, topic, group } = params;
  const subject = [view === "key" && (key ?? key_base64), id, topic, group, view, "Quipu"]
    .filter(Boolean)
    .join(" · ");
  useLayoutEffect(() => addEventListener("unauthenticated", () => setNeedsLogin(true)), []);
  // BEFORE the view is painted: later, this would take the focus from where the user has put it.
  useLayoutEffect(() => {
    document.title = subject;
    scrollTo(0, 0);
    if (view) main.current?.focus({ preventScroll: true });
  }, [subject]);
  return (
    <>
      <header>
        <strong class="row">
          <img src="icon.svg" alt="" width="22" />
          Quipu
        </strong>
        <nav aria-label="Main">
          {Object.entries(MENU).map(([name, view]) => (
            <a href={href(view)} aria-current={name === item}>
              {name}
            </a>
          ))}
        </nav>
        <Form
          button="Trace"
          submit={({ id }) => location.assign(href("trace", { id: id?.trim() }))}
        >
          <input name="id" aria-label="Event id" placeholder="Event or correlation id" required />
        </Form>
        {login && <button onClick={() => setLogin(null)}>Log out {login.user}</button>}
      </header>
      <main ref={main} tabIndex={-1}>
        {needsLogin ? <Login /> : <View key={subject} view={view} params={params} />}
      </main>
      <footer class="dim">Times are in {Intl.DateTimeFormat().resolvedOptions().timeZone}.</footer>
    </>
  );
}

function View({ view, params }: { view: string; params: Params }) {
  const [error] = useErrorBoundary() as [Error?, unknown?];
  const Content = VIEWS.get(view)?.[0];
  if (Content && !error) return <Content params={params} />;
  return <Failure error={error ?? new Error("There is no such view.")} />;
}

function Login() {
  if (location.protocol !== "https:") {
    return <Failure error={new Error("This cluster needs a login. Open it with https://.")} />;
  }
  return (
    <section>
      <h1>Log in</h1>
      {login && <Failure error={new Error("The login is unknown, wrong or has ended.")} />}
      <Form button="Log in" submit={setLogin}>
        <Field label="User" name="user" />
        <Field label="Password" name="password" type="password" />
        <Field label="Or a token" name="token" type="password" />
      </Form>
    </section>
  );
}

render(<Console />, document.body);

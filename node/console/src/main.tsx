// The console's frame: navigation, the login, and the view that the address names.

import { type ComponentType, render } from "preact";
import { useErrorBoundary, useLayoutEffect, useRef, useState } from "preact/hooks";
import { href, type Params, useAddress } from "./address";
import { useGet } from "./api";
import { Form } from "./form";
import { finishSignIn, login, logOut } from "./session";
import { Failure } from "./table";
import { Access } from "./views/access";
import { Cluster } from "./views/cluster";
import { DeadLetters } from "./views/dead-letters";
import { OneEvent } from "./views/events";
import { Group, Groups } from "./views/groups";
import { Key } from "./views/key";
import { Login } from "./views/login";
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

/** `failure` is why the sign-in has failed from which the browser returns. */
function Console({ failure }: { failure?: Error }) {
  const { view, params } = useAddress();
  const [refusal, setRefusal] = useState(failure);
  const main = useRef<HTMLElement>(null);
  const item = VIEWS.get(view)?.[1];
  const { key, key_base64, id, topic, group } = params;
  const subject = [view === "key" && (key ?? key_base64), id, topic, group, view, "Quipu"]
    .filter(Boolean)
    .join(" · ");
  useLayoutEffect(() => {
    addEventListener("unauthenticated", (it) => setRefusal((it as CustomEvent<Error>).detail));
  }, []);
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
        {login && <LogOut />}
      </header>
      <main ref={main} tabIndex={-1}>
        {refusal ? (
          <Login error={login ? refusal : failure} />
        ) : (
          <View key={subject} view={view} params={params} />
        )}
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

function LogOut() {
  const { user, groups } = useGet<{ user?: string; groups: string[] }>("/v1/login").data ?? {};
  return (
    <button class="user" onClick={logOut} title={[user, ...(groups ?? [])].join("\n")}>
      Log out {user}
    </button>
  );
}

const show = (failure?: Error) => render(<Console failure={failure} />, document.body);
const signIn = finishSignIn();
if (signIn) signIn.catch(show);
else show();

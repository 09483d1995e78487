// Forms, with their progress and errors.

import type { ComponentChildren } from "preact";
import { useLayoutEffect, useRef, useState } from "preact/hooks";
import type { Params } from "./address";
import { Failure } from "./table";

interface FormProps {
  button: string;
  /** Gets the fields, an empty one as `undefined`. It may return a message. */
  submit: (fields: Params) => void | Promise<string | void>;
  /** For what destroys data: the name that the user must type first. */
  confirm?: string;
  children?: ComponentChildren;
}

export function Form({ button, submit, confirm, children }: FormProps) {
  const [state, setState] = useState<{ isBusy?: boolean; message?: string; error?: Error }>({});
  const [typed, setTyped] = useState("");
  const run = async (form: HTMLFormElement) => {
    const fields: Params = {};
    new FormData(form).forEach((value, name) => (fields[name] = (value as string) || undefined));
    setState({ isBusy: true });
    try {
      setState({ message: (await submit(fields)) ?? undefined });
      setTyped("");
    } catch (error) {
      setState({ error: error as Error });
    }
  };
  return (
    <form
      onSubmit={(event) => {
        event.preventDefault();
        if (!state.isBusy) void run(event.currentTarget);
      }}
    >
      {children}
      {confirm && (
        <label>
          <span>Type “{confirm}” to confirm</span>
          <input value={typed} onInput={(event) => setTyped(event.currentTarget.value)} />
        </label>
      )}
      <button
        onClick={ignoreDoubleClick}
        class={confirm && "critical"}
        disabled={!!confirm && typed !== confirm}
      >
        {button}
        {state.isBusy && "…"}
      </button>
      {state.message && (
        <p class="notice good" role="status">
          {state.message}
        </p>
      )}
      <Failure error={state.error} />
    </form>
  );
}

export function Field(props: {
  label: string;
  name: string;
  value?: string;
  hint?: string;
  wide?: boolean;
  secret?: boolean;
}) {
  const input = useRef<HTMLInputElement>(null);
  // Only a new value replaces what the user has typed; the views are redrawn all the time.
  useLayoutEffect(() => void (input.current!.value = props.value ?? ""), [props.value]);
  return (
    <label class={props.wide ? "wide" : undefined}>
      <span>{props.label}</span>
      <input
        ref={input}
        name={props.name}
        placeholder={props.hint}
        spellcheck={false}
        {...(props.secret && { type: "password" })}
      />
    </label>
  );
}

function ignoreDoubleClick(event: MouseEvent) {
  if (event.detail > 1) event.preventDefault();
}

// Forms, with their progress and errors.

import type { ComponentChildren } from "preact";
import { useId, useLayoutEffect, useRef, useState } from "preact/hooks";
import type { Params } from "./address";
import { copy } from "./export";
import { wrapped } from "./links";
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
          <span>Type “{wrapped(confirm)}” to confirm</span>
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

/** A button without fields. With `ask`, the user must confirm first. */
export function Action(props: {
  run: () => Promise<string | void>;
  ask?: string;
  children: string;
}) {
  const submit = () => (!props.ask || confirm(props.ask) ? props.run() : undefined);
  return (
    <div class="action">
      <Form button={props.children} submit={submit} />
    </div>
  );
}

export function CopyButton({ text }: { text: () => string }) {
  const [label, setLabel] = useState("Copy");
  const report = (label: string) => {
    setLabel(label);
    setTimeout(() => setLabel("Copy"), 1_500);
  };
  const run = () =>
    void copy(text()).then(
      () => report("Copied"),
      () => report("Not allowed"),
    );
  return (
    <button class="small" onClick={run}>
      {label}
    </button>
  );
}

export function Field(props: {
  label: string;
  name: string;
  value?: string;
  hint?: string;
  wide?: boolean;
  required?: boolean;
  type?: "password" | "number" | "datetime-local";
  suggestions?: string[];
  focused?: boolean;
}) {
  const [input, list] = [useValue<HTMLInputElement>(props.value), useId()];
  useLayoutEffect(() => void (props.focused && input.current?.select()), []);
  const attributes = {
    type: props.type,
    step: props.type === "datetime-local" ? 1 : undefined,
    list: props.suggestions && list,
  } as object;
  return (
    <label class={props.wide ? "wide" : undefined}>
      <span>{props.label}</span>
      <input
        ref={input}
        name={props.name}
        placeholder={props.hint}
        required={props.required}
        spellcheck={false}
        {...attributes}
      />
      {props.suggestions && (
        <datalist id={list}>
          {props.suggestions.map((value) => (
            <option value={value} />
          ))}
        </datalist>
      )}
    </label>
  );
}

export function TextArea(props: {
  label: string;
  name: string;
  rows: number;
  value?: string;
  hint?: string;
  required?: boolean;
}) {
  const { name, rows, required } = props;
  const area = useValue<HTMLTextAreaElement>(props.value);
  return (
    <label class="whole">
      <span>{props.label}</span>
      <textarea
        ref={area}
        placeholder={props.hint}
        spellcheck={false}
        {...{ name, rows, required }}
      />
    </label>
  );
}

/** `options` has the label of each value. With `submits`, a change submits the form. */
export function Choice(props: {
  label: string;
  name: string;
  options: Record<string, string>;
  value?: string;
  submits?: boolean;
}) {
  const select = useValue<HTMLSelectElement>(props.value ?? Object.keys(props.options)[0]);
  return (
    <label>
      <span>{props.label}</span>
      <select ref={select} name={props.name} onChange={props.submits ? submitForm : undefined}>
        {Object.entries(props.options).map(([value, label]) => (
          <option value={value}>{label}</option>
        ))}
      </select>
    </label>
  );
}

export function Check(props: {
  label: string;
  name: string;
  value?: string;
  checked?: boolean;
  submits?: boolean;
}) {
  return (
    <label class="check">
      <input
        type="checkbox"
        name={props.name}
        value={props.value ?? "1"}
        defaultChecked={props.checked}
        onChange={props.submits ? submitForm : undefined}
      />
      {props.label}
    </label>
  );
}

/** Only a new value replaces what the user has typed; the views are redrawn all the time. */
function useValue<T extends { value: string }>(value = "") {
  const element = useRef<T>(null);
  useLayoutEffect(() => void (element.current!.value = value), [value]);
  return element;
}

function submitForm({ currentTarget }: Event) {
  (currentTarget as HTMLInputElement).form?.requestSubmit();
}

function ignoreDoubleClick(event: MouseEvent) {
  if (event.detail > 1) event.preventDefault();
}

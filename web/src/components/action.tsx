// Buttons that change something. Each is shown only to who may use it, and asks first.

import { ConnectError } from "@connectrpc/connect";
import type { ComponentChildren } from "preact";
import { useState } from "preact/hooks";
import { errorText } from "../api/client";
import { changes, isTransient } from "../api/query";
import { type Right, useMay } from "../api/rights";
import { capital } from "../format";
import { Store, useStore } from "../store";
import { Dialog } from "./dialog";
import { Message } from "./values";

const RESULT_SHOWN_MS = 8000;

interface Props {
  label: string;
  right: Right;
  question: string;
  /** What will happen, and the fields of the form. */
  children: ComponentChildren;
  /** Gets the value of a field by its name. Returns what to tell the user. */
  run(field: (name: string) => string): Promise<string>;
  danger?: boolean;
  look?: "small" | "primary";
}

// Outside of the button, so that a live update neither closes the dialog nor changes what it asks.
const asked = new Store<Props | undefined>(undefined);
const result = new Store({ text: "" });

export function IfAllowed({ right, children }: { right: Right; children: ComponentChildren }) {
  const allowed = useMay(right);
  if (allowed === undefined) return <span hidden data-asking />; // tells tests "not yet" from "no"
  return allowed ? children : null;
}

export function Action(props: Props) {
  return (
    <IfAllowed right={props.right}>
      <button type="button" class={`button ${props.look ?? ""}`} onClick={() => asked.set(props)}>
        {props.label}
      </button>
    </IfAllowed>
  );
}

function tell(text: string): void {
  const told = { text };
  result.set(told);
  setTimeout(() => result.value === told && result.set({ text: "" }), RESULT_SHOWN_MS);
}

function Confirmation({ action }: { action: Props }) {
  const [busy, setBusy] = useState(false);
  const [problem, setProblem] = useState("");
  const close = () => asked.value === action && asked.set(undefined);
  async function submit(form: HTMLFormElement) {
    const values = new FormData(form);
    setBusy(true);
    try {
      tell(await action.run((name) => String(values.get(name) ?? "")));
      close();
    } catch (error) {
      const unsure = isTransient(ConnectError.from(error)) ? " Check whether it took effect before you try again." : "";
      const text = `${capital(errorText(error)).replace(/\.?$/, ".")}${unsure}`;
      if (asked.value === action) setProblem(text);
      else tell(`${action.label} failed. ${text}`);
    }
    setBusy(false);
    changes.set({ kinds: "all" });
  }
  return (
    <Dialog label={action.question} onClose={close}>
      <form
        class="stack"
        onSubmit={(event) => {
          event.preventDefault();
          if (!busy) submit(event.currentTarget);
        }}
      >
        <h2>{action.question}</h2>
        {action.children}
        {problem && (
          <p class="notice bad" role="alert">
            {problem}
          </p>
        )}
        <div class="toolbar end">
          <button type="button" class="button" onClick={close}>
            Cancel
          </button>
          <button type="submit" class={`button ${action.danger ? "danger" : "primary"}`} disabled={busy}>
            {action.label}
          </button>
        </div>
      </form>
    </Dialog>
  );
}

/** Where actions ask and report; the page has one. */
export function ActionOutlet() {
  const action = useStore(asked);
  const { text } = useStore(result);
  return (
    <>
      {action && <Confirmation key={action.question} action={action} />}
      <div class="toast" role="status">
        {text && (
          <p>
            <Message text={text} />
          </p>
        )}
      </div>
    </>
  );
}

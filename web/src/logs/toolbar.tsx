// The search field and the filters of the log view. They only change the URL.
import { useEffect, useState } from "preact/hooks";
import { navigate, withParams } from "../router";
import type { LogQuery } from "./query";

const TYPING_MS = 350;
const CUSTOM = "custom";
const RANGES = {
  "": "All time",
  "15m": "Last 15 minutes",
  "1h": "Last hour",
  "6h": "Last 6 hours",
  "1d": "Last day",
  "7d": "Last 7 days",
};
const STREAMS = { "": "Both streams", stdout: "stdout", stderr: "stderr" };
const CONTEXTS = { "": "No context", 2: "2 lines around", 5: "5 lines around", 20: "20 lines around" };

export const change = (changes: Record<string, string>) => navigate(withParams(changes), { replace: true });

export function Toolbar({ query }: { query: LogQuery }) {
  const [typed, setTyped] = useState(query.text);
  const isCustom = Boolean(query.until) || !(query.since in RANGES);
  useEffect(() => setTyped(query.text), [query.text]);
  useEffect(() => {
    const timer = setTimeout(() => change({ q: typed }), TYPING_MS);
    return () => clearTimeout(timer);
  }, [typed]);
  const chooseRange = (range: string) =>
    change(range === CUSTOM ? { since: "", until: new Date().toISOString() } : { since: range, until: "" });
  return (
    <div class="toolbar log-toolbar">
      <div class="log-search">
        <input
          type="search"
          aria-label="Search the logs"
          placeholder={query.regex ? "Search by regular expression" : "Search the logs"}
          spellcheck={false}
          value={typed}
          onInput={(event) => setTyped(event.currentTarget.value)}
          onKeyDown={(event) => event.key === "Enter" && change({ q: typed })}
        />
        <Switch label="Match case" sign="Aa" on={query.matchCase} param="case" />
        <Switch label="Regular expression" sign=".*" on={query.regex} param="regex" />
        <Switch label="Hide matching lines" sign="≠" on={query.invert} param="invert" />
      </div>
      {query.text && (
        <Choice
          label="Context"
          options={CONTEXTS}
          value={String(query.contextLines || "")}
          choose={(context) => change({ context })}
        />
      )}
      <Choice label="Stream" options={STREAMS} value={query.stream} choose={(stream) => change({ stream })} />
      <Choice
        label="Time range"
        options={{ ...RANGES, [CUSTOM]: "Custom range" }}
        value={isCustom ? CUSTOM : query.since}
        choose={chooseRange}
      />
      {isCustom && <Moment label="From" param="since" value={query.since} />}
      {isCustom && <Moment label="To" param="until" value={query.until} />}
    </div>
  );
}

function Switch({ label, sign, on, param }: { label: string; sign: string; on: boolean; param: string }) {
  return (
    <button
      type="button"
      class="button mono"
      aria-label={label}
      title={label}
      aria-pressed={on}
      onClick={() => change({ [param]: on ? "" : "1" })}
    >
      {sign}
    </button>
  );
}

function Choice(props: { label: string; options: Record<string, string>; value: string; choose(value: string): void }) {
  const options = Object.entries({ [props.value]: props.value, ...props.options });
  const order = Object.keys(props.options);
  const rank = (value: string) => (value ? order.indexOf(value) : -2);
  return (
    <select aria-label={props.label} value={props.value} onChange={(event) => props.choose(event.currentTarget.value)}>
      {options
        .sort(([a], [b]) => rank(a) - rank(b))
        .map(([value, words]) => (
          <option key={value} value={value}>
            {words}
          </option>
        ))}
    </select>
  );
}

/** The field has local time; the URL has UTC, so that a link means the same everywhere. */
function Moment({ label, param, value }: { label: string; param: string; value: string }) {
  const moment = new Date(value);
  const local = new Date(moment.getTime() - moment.getTimezoneOffset() * 60_000);
  const set = (text: string) => change({ [param]: new Date(text).toJSON() ?? "" });
  return (
    <label>
      <span class="muted">{label}</span>
      <input
        type="datetime-local"
        step={1}
        value={local.toJSON()?.slice(0, 19) ?? ""}
        onChange={(event) => set(event.currentTarget.value)}
      />
    </label>
  );
}

// Small pieces that show one value.
import type { ComponentChildren } from "preact";
import { bytes, dateTime, duration, percent } from "../format";
import { Store, useStore } from "../store";

export type Tone = "ok" | "warn" | "bad" | "info" | "idle";
export type Status = readonly [Tone, string];

export function Badge({ status: [tone, text] }: { status: Status }) {
  return <span class={`badge ${tone}`}>{text}</span>;
}

const TICK_MS = 5000;
const tick = new Store(0);
setInterval(() => document.hidden || tick.set(tick.value + 1), TICK_MS);

/** "5 min ago", or "in 2 h" if it may lie `ahead`: otherwise the browser's clock is behind. The tooltip is exact. */
export function Time({ unixMs, ahead }: { unixMs: bigint | number | undefined; ahead?: boolean }) {
  useStore(tick);
  if (!unixMs) return <Nothing />;
  const age = Math.max(Date.now() - Number(unixMs), ahead ? -Infinity : 0);
  return (
    <time dateTime={new Date(Number(unixMs)).toISOString()} title={dateTime(unixMs)}>
      {Math.abs(age) < TICK_MS ? "just now" : age > 0 ? `${duration(age)} ago` : `in ${duration(-age)}`}
    </time>
  );
}

/** A message of the cluster. Its `commands` are set as code. */
export function Message({ text }: { text: string }) {
  return (
    <>
      {text.split(/`([^`]+)`/).map((part, index) =>
        index % 2 ? (
          <code key={part} class="command">
            {part}
          </code>
        ) : (
          part
        ),
      )}
    </>
  );
}

export function Nothing() {
  return <span class="muted">–</span>;
}

export function Meter({ part, whole, tone, text }: { part: number; whole: number; tone: Tone; text: string }) {
  return (
    <span class={`meter ${tone}`}>
      <span class="bar">
        <span style={{ width: `${whole ? Math.min(part / whole, 1) * 100 : 0}%` }} />
      </span>
      {text}
    </span>
  );
}

export function Ready({ ready, wanted }: { ready: number; wanted: number }) {
  return (
    <Meter
      part={ready}
      whole={wanted}
      tone={ready >= wanted ? "ok" : ready ? "warn" : "bad"}
      text={`${ready}/${wanted}`}
    />
  );
}

export function Reserved({ part, whole, unit }: { part: bigint; whole: bigint; unit: (value: bigint) => string }) {
  const tone = part * 10n > whole * 9n ? "warn" : "info";
  return <Meter part={Number(part)} whole={Number(whole)} tone={tone} text={`${unit(part)} of ${unit(whole)}`} />;
}

/** A measured share of something, or nothing if it was not measured. */
export function Share({ share, text }: { share: number | undefined; text?: string }) {
  if (share === undefined) return <Nothing />;
  return <Meter part={share} whole={1} tone={share > 0.9 ? "warn" : "info"} text={text ?? percent(share)} />;
}

/** Measured bytes, with a bar if they have a limit. */
export function UsedBytes({ used, limit }: { used: number | undefined; limit?: bigint }) {
  if (used === undefined) return <Nothing />;
  if (!limit) return <span class="amount">{bytes(used)}</span>;
  return <Share share={used / Number(limit)} text={`${bytes(used)} of ${bytes(limit)}`} />;
}

/** Names and values. Those without a value are left out. */
export function Facts({ facts }: { facts: Record<string, ComponentChildren> }) {
  return (
    <dl class="facts">
      {Object.entries(facts)
        .filter(([, value]) => value)
        .map(([name, value]) => (
          <div key={name}>
            <dt>{name}</dt>
            <dd>{value}</dd>
          </div>
        ))}
    </dl>
  );
}

/** Labels as chips, or nothing for Facts to leave out. */
export function chips(pairs: Record<string, string> | undefined): ComponentChildren {
  const entries = Object.entries(pairs ?? {}).sort();
  return (
    entries.length > 0 && (
      <ul class="chips">
        {entries.map(([name, value]) => (
          <li key={name}>{value ? `${name}=${value}` : name}</li>
        ))}
      </ul>
    )
  );
}

export function code(text: string | undefined): ComponentChildren {
  return text && <code>{text}</code>;
}

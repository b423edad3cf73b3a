// The overview's recent changes, one line each.
import { Empty } from "../components/states";
import { Message, Time } from "../components/values";
import { count } from "../format";
import type { Event } from "../gen/api_pb";
import { type Change, changesOf, headline } from "./change-groups";
import { Actor, eventStatus, Name, subjectUrl } from "./listings";

const NAMED_MAX = 4;

const keyOf = ({ revision, subjectId, action }: Event) => `${revision}/${subjectId}/${action}`;
const what = (event: Event) => eventStatus(event)[1].toLowerCase();

/** "services web, db; volume data" */
function partsText(change: Change): string {
  const parts = change.filter(({ kind }) => kind !== "app");
  const text = (kind: string) => {
    const names = [
      ...new Set(parts.filter((each) => each.kind === kind).map(({ subject }) => subject.split("/").at(-1))),
    ];
    return names.length > NAMED_MAX
      ? count(names.length, kind)
      : `${kind}${names.length > 1 ? "s" : ""} ${names.join(", ")}`;
  };
  const kinds = new Set(parts.map(({ kind }) => kind));
  return [...kinds]
    .sort((a, b) => Number(b === "service") - Number(a === "service"))
    .map(text)
    .join("; ");
}

function Parts({ change }: { change: Change }) {
  return (
    <details>
      <summary>{partsText(change)}</summary>
      <ul>
        {change.map((event) => (
          <li key={keyOf(event)}>
            {event.subject} <span class="muted">{what(event)}</span>
            {event.message && <span class="muted">: {event.message}</span>}
          </li>
        ))}
      </ul>
    </details>
  );
}

function Line({ change }: { change: Change }) {
  const event = headline(change);
  const [tone] = eventStatus(event);
  return (
    <li class={tone === "idle" && event.actor ? "info" : tone}>
      <div>
        <Name href={subjectUrl(event)} text={event.subject} tenant={event.tenant} />{" "}
        <span class="muted">{what(event)}</span>
        {event.message && (
          <div class="note">
            <Message text={event.message} />
          </div>
        )}
        {event.kind === "app" && change.length > 1 && <Parts change={change} />}
      </div>
      <div class="toolbar">
        {event.actor && <Actor actor={event.actor} />}
        <Time unixMs={change[0].unixMs} />
      </div>
    </li>
  );
}

export function Changes({ events }: { events: Event[] }) {
  if (!events.length) return <Empty title="Nothing has changed in the last hour" />;
  return (
    <ul class="feed timeline" tabIndex={0} aria-label="Changes">
      {changesOf(events).map((change) => (
        <Line key={keyOf(change[0])} change={change} />
      ))}
    </ul>
  );
}

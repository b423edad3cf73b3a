// Finds any object by its name or ID.
import { useState } from "preact/hooks";
import { control, inTenant } from "../api/client";
import { useQuery } from "../api/query";
import { Dialog } from "../components/dialog";
import { Icon, type IconName } from "../components/icons";
import { Empty, Loaded } from "../components/states";
import { SummaryQuery_Kind as Kind, type Summary } from "../gen/api_pb";
import { links } from "../links";
import { navigate } from "../router";
import { fullName, TenantTag } from "../views/listings";

const HITS_PER_KIND = 5;
const TYPING_PAUSE_MS = 120;

const KINDS: { kind: Kind; word: IconName; url(row: Summary): string }[] = [
  { kind: Kind.APP, word: "app", url: ({ tenant, name }) => links.app(tenant, name) },
  { kind: Kind.SERVICE, word: "service", url: ({ tenant, app, name }) => links.service(tenant, app, name) },
  { kind: Kind.NODE, word: "host", url: ({ name }) => links.host(name) },
  { kind: Kind.TASK, word: "task", url: ({ id }) => links.task(id) },
  { kind: Kind.VOLUME, word: "volume", url: ({ id }) => links.volume(id) },
];

async function find(search: string, tenant: string, signal: AbortSignal) {
  if (!search) return [];
  await new Promise((done) => setTimeout(done, TYPING_PAUSE_MS));
  signal.throwIfAborted();
  const rowsOf = async (kind: Kind, ended = false) =>
    (await control.listSummaries({ kind, search, ended, limit: HITS_PER_KIND }, inTenant(tenant, signal))).rows;
  const found = await Promise.all(
    KINDS.map(async ({ kind, word, url }) => {
      let rows = await rowsOf(kind);
      if (!rows.length && kind === Kind.TASK) rows = await rowsOf(kind, true);
      return rows.map((row) => ({ row, word, url: url(row), name: kind === Kind.APP ? row.name : fullName(row) }));
    }),
  );
  const exact = ({ row, name }: { row: Summary; name: string }) => Number([row.name, name, row.id].includes(search));
  return found.flat().sort((a, b) => exact(b) - exact(a));
}

export function Search({ tenant, onClose }: { tenant: string; onClose: () => void }) {
  const [text, setText] = useState("");
  const [chosen, choose] = useState(0);
  const hits = useQuery((signal) => find(text.trim(), tenant, signal), [text.trim(), tenant]);
  const found = hits.data ?? [];
  function onKey(event: KeyboardEvent) {
    const step = { ArrowDown: 1, ArrowUp: -1 }[event.key];
    const hit = found[chosen];
    if (!hit || !(step || event.key === "Enter")) return;
    event.preventDefault();
    if (step) {
      choose((chosen + step + found.length) % found.length);
    } else {
      navigate(hit.url);
      onClose();
    }
  }
  return (
    <Dialog label="Search" onClose={onClose}>
      <input
        class="search-input"
        role="combobox"
        aria-label="Name or ID"
        aria-controls="hits"
        aria-expanded={found.length > 0}
        aria-activedescendant={found[chosen] && `hit-${chosen}`}
        placeholder="Name or ID of an app, service, task, host or volume"
        maxLength={200}
        value={text}
        onKeyDown={onKey}
        onInput={(event) => {
          setText(event.currentTarget.value);
          choose(0);
        }}
      />
      {text.trim() && (
        <Loaded query={hits}>
          {() =>
            found.length ? (
              <div id="hits" class="hits" role="listbox" aria-label="Results">
                {found.map(({ row, word, url, name }, index) => (
                  <a
                    key={url}
                    id={`hit-${index}`}
                    href={url}
                    role="option"
                    aria-selected={index === chosen}
                    onClick={onClose}
                  >
                    <Icon name={word} />
                    <span class="name">{name}</span>
                    <TenantTag tenant={row.tenant} />
                    <span class="muted">{word}</span>
                  </a>
                ))}
              </div>
            ) : (
              <Empty title="Nothing has that name or ID" />
            )
          }
        </Loaded>
      )}
    </Dialog>
  );
}

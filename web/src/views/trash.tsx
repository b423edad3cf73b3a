// The data that were removed or replaced, each with the command that brings them back.
import { control, inTenant } from "../api/client";
import { useQuery } from "../api/query";
import { Card } from "../components/card";
import { Page } from "../components/page";
import { Empty, Loaded } from "../components/states";
import { type Column, Table } from "../components/table";
import { Nothing, Time } from "../components/values";
import { bytes } from "../format";
import { type TrashEntry, Trashed_Cause } from "../gen/api_pb";
import { fullName, hostLink, Name } from "./listings";

const SHOWN_MAX = 200;
const POLL_MS = 30_000; // unused folders appear without a change of a volume

function originOf({ app, volume, path, snapshot }: TrashEntry): string {
  const name = fullName({ app, name: volume });
  if (path) return `${name}:${path}`;
  return snapshot ? `${name} (${snapshot})` : name;
}

function restoreCommand({ id, tenant, cause }: TrashEntry): string {
  const scope = tenant === "default" ? "" : ` --tenant ${tenant}`;
  const target = cause === Trashed_Cause.TASK_ENDED ? " --into VOLUME" : ""; // no later task would mount it
  return `fairway${scope} trash restore ${id}${target}`;
}

const ENTRIES: Column<TrashEntry>[] = [
  { title: "Origin", cell: (entry) => <Name text={originOf(entry)} tenant={entry.tenant} /> },
  { title: "Cause", cell: ({ reason }) => reason },
  { title: "Host", kind: "extra", cell: ({ node }) => hostLink(node) },
  { title: "Size", kind: "extra", cell: ({ sizeBytes }) => (sizeBytes === undefined ? <Nothing /> : bytes(sizeBytes)) },
  { title: "Since", kind: "extra", cell: ({ sinceUnixMs }) => <Time unixMs={sinceUnixMs} /> },
  { title: "Expires", cell: ({ expiresUnixMs }) => (expiresUnixMs ? <Time ahead unixMs={expiresUnixMs} /> : "never") },
  { title: "To restore", cell: (entry) => <code class="command">{restoreCommand(entry)}</code> },
];

export function TrashView({ tenant }: { tenant: string }) {
  const query = useQuery((signal) => control.listTrash({}, inTenant(tenant, signal)), [tenant], {
    kinds: ["volume"],
    everyMs: POLL_MS,
  });
  return (
    <Page title="Trash">
      <Card flush>
        <Loaded query={query}>
          {({ entries }) =>
            entries.length ? (
              <>
                <Table rows={entries.slice(0, SHOWN_MAX)} columns={ENTRIES} rowKey={({ id }) => id} />
                <p class="pager">
                  <span class="muted">
                    An entry may be deleted before it expires if its space is needed.{" "}
                    {entries.length > SHOWN_MAX && (
                      <>
                        These are the newest {SHOWN_MAX}; <code class="command">fairway trash ls -A</code> lists all.
                      </>
                    )}
                  </span>
                </p>
              </>
            ) : (
              <Empty title="The trash is empty">Data of volumes appear here when you remove or replace them.</Empty>
            )
          }
        </Loaded>
      </Card>
    </Page>
  );
}

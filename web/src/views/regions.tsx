// The other regions, from what they report to this one. No call is passed on to them, since each would be audited.
import { control } from "../api/client";
import { useQuery } from "../api/query";
import { Card } from "../components/card";
import { type Column, Table } from "../components/table";
import { Badge, Message, type Status, Time } from "../components/values";
import { type ListRegionsReply, type Region, Region_State } from "../gen/api_pb";
import { UNKNOWN } from "./status";

const REFRESH_MS = 5000;

const STATES: Partial<Record<Region_State, Status>> = {
  [Region_State.PAIRING]: ["info", "Pairing"],
  [Region_State.ANSWERING]: ["ok", "Answering"],
  [Region_State.SILENT]: ["bad", "Does not answer"],
  [Region_State.REFUSING]: ["bad", "Has removed this region"],
};

const healthOf = ({ state, report }: Region) => (state === Region_State.ANSWERING ? report?.health : undefined);

const COLUMNS: Column<Region>[] = [
  { title: "Region", cell: ({ meta }) => meta?.name },
  {
    title: "State",
    cell: ({ state, problem }) => (
      <>
        <Badge status={STATES[state] ?? UNKNOWN} />
        {problem && (
          <div class="note">
            <Message text={problem} />
          </div>
        )}
      </>
    ),
  },
  { title: "Since", kind: "extra", cell: ({ stateSinceUnixMs }) => <Time unixMs={stateSinceUnixMs} /> },
  {
    title: "Hosts ready",
    cell: (region) => {
      const health = healthOf(region);
      return health ? `${health.nodesReady} of ${health.nodes}` : "–";
    },
  },
  { title: "Alerts firing", cell: (region) => healthOf(region)?.alertsFiring ?? "–" },
];

const list = (signal: AbortSignal) => control.listRegions({}, { signal });

/** A new report is no event, so this region's own list is read again and again. */
function Paired({ first }: { first: ListRegionsReply }) {
  const { name, regions } = useQuery(list, [], { kinds: ["region"], everyMs: REFRESH_MS }).data ?? first;
  return (
    <Card title={`Regions paired with ${name}`} flush>
      <Table rows={regions} columns={COLUMNS} rowKey={({ clusterId }) => clusterId} />
    </Card>
  );
}

export function Regions() {
  const { data } = useQuery(list, [], { kinds: ["region"] });
  return data?.regions.length ? <Paired first={data} /> : null;
}

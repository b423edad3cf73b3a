// One volume.
import { control, inTenant } from "../api/client";
import { useQuery } from "../api/query";
import { HistoryCharts } from "../charts";
import { Card } from "../components/card";
import { Page, Tabs } from "../components/page";
import { Loaded } from "../components/states";
import { type Column, List, type Row, Table } from "../components/table";
import { chips, code, Facts, Time } from "../components/values";
import { bytes } from "../format";
import type { VolumeSnapshot } from "../gen/api_pb";
import { links } from "../links";
import { Detail, ProblemNotice, useInspect } from "./detail";
import { EVENTS, fullName, hostLink, VOLUMES } from "./listings";
import { volumeStatus } from "./status";

const SNAPSHOTS: Column<VolumeSnapshot>[] = [
  { title: "Name", cell: ({ name }) => name },
  { title: "Taken", cell: ({ createdUnixMs }) => <Time unixMs={createdUnixMs} /> },
];

function Volume({ volume }: { volume: Row<"volume"> }) {
  const { id, tenant, app, version, its } = volume;
  const stored = useInspect("volume", volume).data?.volumes[0];
  const why = useQuery((signal) => control.explainVolume({ volume: id }, inTenant(tenant, signal)), [id], {
    version,
    everyMs: 15_000,
  });
  const facts = {
    App: app && <a href={links.app(tenant, app)}>{app}</a>,
    Host: hostLink(its.node),
    Driver: stored && (stored.storage?.driver || "local"),
    Pool: its.pool,
    Size: its.sizeBytes ? bytes(its.sizeBytes) : "No limit",
    Copies: String(its.copyCount),
    Created: <Time unixMs={volume.createdUnixMs} />,
    ID: code(id),
    Labels: chips(stored?.meta?.labels),
  };
  return (
    <Page title={fullName(volume)} above={[["Volumes", "/volumes"]]} status={volumeStatus(volume)}>
      <ProblemNotice text={volume.problem} />
      <Tabs
        tabs={{
          overview: (
            <>
              <Card>
                <Facts facts={facts} />
              </Card>
              <Card title="State">
                <Loaded query={why}>{({ lines }) => <pre>{lines.join("\n")}</pre>}</Loaded>
              </Card>
              {!!stored?.snapshots.length && (
                <Card title="Snapshots" flush>
                  <Table rows={stored.snapshots} columns={SNAPSHOTS} rowKey={(each) => each.id} />
                </Card>
              )}
            </>
          ),
          metrics: <HistoryCharts kind="volume" targets={[id]} tenant={tenant} />,
          events: <List of={EVENTS} filter={{ id }} />,
        }}
      />
    </Page>
  );
}

export function VolumeView({ id }: { id: string }) {
  return (
    <Detail of={VOLUMES} filter={{ id }} what={`volume ${id}`}>
      {(volume) => <Volume volume={volume} />}
    </Detail>
  );
}

// All volumes, and one of them.
import { useUsage } from "../api/usage";
import { HistoryCharts } from "../charts";
import { IfAllowed } from "../components/action";
import { Card } from "../components/card";
import { Page, Tabs } from "../components/page";
import { type Column, List, type Row, Table } from "../components/table";
import { chips, code, Facts, Time } from "../components/values";
import { bytes } from "../format";
import type { VolumeCopy, VolumeSnapshot } from "../gen/api_pb";
import { links } from "../links";
import { BackupTargets, VolumeBackups } from "./backups";
import { Detail, useInspect } from "./detail";
import { EVENTS, fullName, hostLink, VOLUMES } from "./listings";
import { ProblemNotice, Problems } from "./problems";
import { volumeStatus } from "./status";
import { LastBackup, VolumeUse } from "./usage";
import { VolumeActions } from "./volume-actions";

const SNAPSHOTS: Column<VolumeSnapshot>[] = [
  { title: "Name", cell: ({ name }) => name },
  { title: "Taken", cell: ({ handle, createdUnixMs }) => (handle ? <Time unixMs={createdUnixMs} /> : "not yet") },
];

function copyState({ discard, takenUnixMs, current, problem }: VolumeCopy) {
  if (discard) return "being removed";
  const age = current ? (
    "up to date"
  ) : (
    <>
      as of <Time unixMs={takenUnixMs} />
    </>
  );
  return (
    <>
      {takenUnixMs ? age : "not complete"}
      {problem && <div class="note">{problem}</div>}
    </>
  );
}

function Volume({ volume }: { volume: Row<"volume"> }) {
  const { id, tenant, app, its } = volume;
  const stored = useInspect("volume", volume).data?.volumes[0];
  const usage = useUsage("volume", [volume])?.get(id) ?? {};
  const { storage, failover } = stored ?? {};
  const facts = {
    Used: <VolumeUse its={its} usage={usage} />,
    "Last backup": <LastBackup its={its} />,
    Host: hostLink(its.node),
    App: app && <a href={links.app(tenant, app)}>{app}</a>,
    "Mounted by": its.services.length > 0 && (
      <div class="toolbar">
        {its.services.map((name) => (
          <a key={name} href={links.service(tenant, app, name)}>
            {name}
          </a>
        ))}
      </div>
    ),
    Driver: stored && `${storage?.driver || "local"}${storage?.fileSystem ? ` (${storage.fileSystem})` : ""}`,
    Size: its.sizeBytes ? bytes(its.sizeBytes) : "No limit",
    Pool: its.pool,
    "Copies on other hosts": !its.copyCount && "None",
    "Last failover": failover && (
      <>
        <Time unixMs={failover.unixMs} />, from {failover.fromNode} to {failover.toNode}
      </>
    ),
    Created: <Time unixMs={volume.createdUnixMs} />,
    ID: code(id),
    Labels: chips(stored?.meta?.labels),
  };
  const copies: Column<VolumeCopy>[] = [
    { title: "Host", cell: ({ nodeId }) => hostLink(its.copyNodes[nodeId] ?? "") || "a removed host" },
    { title: "Data", cell: copyState },
  ];
  const snapshots = stored?.snapshots.filter(({ trash }) => !trash) ?? [];
  const failure = stored?.growProblem || stored?.failure?.message;
  return (
    <Page
      title={fullName(volume)}
      above={[["Volumes", "/volumes"]]}
      status={volumeStatus(volume)}
      actions={!its.removing && <VolumeActions volume={volume} />}
    >
      <Problems of={volume} />
      <ProblemNotice text={failure ? `Its last change failed: ${failure}` : ""} />
      <Tabs
        tabs={{
          overview: (
            <>
              <Card>
                <Facts facts={facts} />
              </Card>
              {stored && <VolumeBackups name={fullName(volume)} stored={stored} />}
              {!!stored?.copies.length && (
                <Card title="Copies" flush>
                  <Table rows={stored.copies} columns={copies} rowKey={(each) => each.id} />
                </Card>
              )}
              {snapshots.length > 0 && (
                <Card title="Snapshots" flush>
                  <Table rows={snapshots} columns={SNAPSHOTS} rowKey={(each) => each.id} />
                </Card>
              )}
            </>
          ),
          metrics: (
            <HistoryCharts kind="volume" targets={[id]} tenant={tenant} limits={{ used: Number(its.sizeBytes) }} />
          ),
          events: <List of={EVENTS} filter={{ id }} />,
        }}
      />
    </Page>
  );
}

export function VolumesView() {
  return (
    <Page title="Volumes">
      <List of={VOLUMES} />
      <IfAllowed right={{ action: "ListBackupTargets" }}>
        <BackupTargets />
      </IfAllowed>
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

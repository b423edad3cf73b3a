// Rollouts that are under way, and the revisions of a service.
import { useRows } from "../api/live";
import { Card } from "../components/card";
import { Page } from "../components/page";
import { type Column, List, type Listing, type Row, ShortList, Table } from "../components/table";
import { Badge, code, Facts, Message, Meter, Time } from "../components/values";
import { type Revision, type Rollout, Rollout_State, type Service, type ServiceSummary } from "../gen/api_pb";
import { links } from "../links";
import { Actor, EVENTS, fullName, LogLink, Name, SERVICES } from "./listings";
import { RollBack, RolloutActions } from "./service-actions";
import { isJob, ROLLOUTS, UNKNOWN } from "./status";

function Updated({ updated, wanted, rollout }: ServiceSummary) {
  return <Meter part={updated} whole={wanted} tone={ROLLOUTS[rollout]?.[0] ?? "ok"} text={`${updated} of ${wanted}`} />;
}

export function RolloutProgress({ service, rollout }: { service: Row<"service">; rollout: Rollout | undefined }) {
  const facts = {
    Updated: <Updated {...service.its} />,
    Change: rollout?.reason,
    State: service.its.rolloutMessage && <Message text={service.its.rolloutMessage} />,
    Check: rollout?.checkMessage,
    Started: rollout && (
      <>
        <Time unixMs={rollout.startedUnixMs} /> by <Actor actor={rollout.actor} />
      </>
    ),
  };
  return (
    <Card title="Rollout" tools={<RolloutActions service={service} />}>
      <Facts facts={facts} />
    </Card>
  );
}

type Version = Pick<Revision, "generation" | "spec" | "startedUnixMs" | "reason" | "failed" | "actor">;

export function Revisions({ service, stored }: { service: Row<"service">; stored: Service }) {
  const { generation, spec, rollout, meta } = stored;
  const current: Version = {
    generation,
    spec,
    startedUnixMs: rollout?.startedUnixMs ?? meta?.createdUnixMs ?? 0n,
    reason: rollout?.reason ?? "",
    failed: rollout?.state === Rollout_State.FAILED,
    actor: rollout?.actor ?? stored.actor,
  };
  const columns: Column<Version>[] = [
    { title: "Revision", cell: (each) => <Name text={`Revision ${each.generation}`} note={each.reason} /> },
    {
      title: "Status",
      cell: (each) => (
        <Badge
          status={each.failed ? ["warn", "Unfinished"] : each === current ? ["ok", "Current"] : ["idle", "Replaced"]}
        />
      ),
    },
    { title: "Image", kind: "extra", cell: (each) => code(each.spec?.container?.image) },
    { title: "By", kind: "extra", cell: (each) => <Actor actor={each.actor} /> },
    { title: "Deployed", kind: "extra", cell: (each) => <Time unixMs={each.startedUnixMs} /> },
    {
      title: "Roll back",
      kind: "tools",
      cell: (each) =>
        each !== current && !isJob(service.its.kind) && <RollBack service={service} revision={each.generation} />,
    },
  ];
  return (
    <Table
      rows={[...stored.revisions, current].reverse()}
      columns={columns}
      rowKey={(each) => String(each.generation)}
    />
  );
}

const UNDER_WAY: Listing<"service"> = {
  ...SERVICES,
  plural: "rollouts",
  hint: "A deploy that changes a service's tasks starts one.",
  columns: [
    {
      title: "Service",
      cell: (row) => (
        <Name
          href={links.service(row.tenant, row.app, row.name)}
          text={fullName(row)}
          tenant={row.tenant}
          note={row.its.rolloutMessage}
        />
      ),
    },
    { title: "Status", cell: ({ its }) => <Badge status={ROLLOUTS[its.rollout] ?? UNKNOWN} /> },
    { title: "Updated", kind: "extra", cell: ({ its }) => <Updated {...its} /> },
    { title: "Image", kind: "extra", cell: ({ its }) => code(its.image) },
    {
      title: "Actions",
      kind: "tools",
      cell: (row) => (
        <div class="toolbar end">
          <LogLink taskId={row.its.failedTaskId} of={fullName(row)} />
          <RolloutActions service={row} look="small" />
        </div>
      ),
    },
  ],
};

export function RolloutsView() {
  return (
    <Page title="Rollouts">
      <List of={UNDER_WAY} title="Under way" filter={{ rolling: true }} />
      <ShortList
        of={EVENTS}
        title="Recent changes of services"
        page={useRows({ kind: EVENTS.kind, eventKind: "service", limit: 20 })}
      />
    </Page>
  );
}

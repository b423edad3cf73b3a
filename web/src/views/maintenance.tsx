// Maintenance runs and their schedules.
import { ALL_TENANTS, control, inTenant } from "../api/client";
import { useQuery } from "../api/query";
import { Action } from "../components/action";
import { Card } from "../components/card";
import { Page } from "../components/page";
import { Empty, Loaded } from "../components/states";
import { type Column, Table } from "../components/table";
import { Badge, code, Facts, Meter, Nothing, type Status, Time } from "../components/values";
import { capital } from "../format";
import {
  type Maintenance,
  Maintenance_State,
  type MaintenanceHost,
  MaintenanceHost_State,
  type MaintenanceSchedule,
  MaintenanceStep,
  SteerMaintenanceRequest_Verb as Verb,
} from "../gen/api_pb";
import { links } from "../links";
import { Actor, Name } from "./listings";
import { ProblemNotice } from "./problems";
import { UNKNOWN } from "./status";

const RUN_STATES: Record<Maintenance_State, Status> = {
  [Maintenance_State.RUNNING]: ["info", "Running"],
  [Maintenance_State.PAUSED]: ["warn", "Paused"],
  [Maintenance_State.DONE]: ["ok", "Done"],
  [Maintenance_State.ABORTED]: ["idle", "Aborted"],
};

const HOST_STATES: Record<MaintenanceHost_State, Status> = {
  [MaintenanceHost_State.WAITING]: ["idle", "Waiting"],
  [MaintenanceHost_State.RUNNING]: ["info", "In progress"],
  [MaintenanceHost_State.DONE]: ["ok", "Done"],
  [MaintenanceHost_State.FAILED]: ["bad", "Failed"],
  [MaintenanceHost_State.SKIPPED]: ["idle", "Skipped"],
};

function useStored(kind: string, name: string, everyMs: number) {
  return useQuery((signal) => control.inspect({ kind, name }, inTenant(ALL_TENANTS, signal)), [kind, name], {
    kinds: [kind],
    everyMs,
  });
}

function Progress({ hosts, state }: Maintenance) {
  const done = hosts.filter((host) => host.state === MaintenanceHost_State.DONE).length;
  return (
    <Meter
      part={done}
      whole={hosts.length}
      tone={(RUN_STATES[state] ?? UNKNOWN)[0]}
      text={`${done} of ${hosts.length}`}
    />
  );
}

const RUNS: Column<Maintenance>[] = [
  {
    title: "Run",
    cell: ({ meta, message }) => (
      <Name href={links.maintenance(meta?.name ?? "")} text={meta?.name ?? ""} note={message} />
    ),
  },
  { title: "Status", cell: ({ state }) => <Badge status={RUN_STATES[state] ?? UNKNOWN} /> },
  { title: "Hosts done", cell: (run) => <Progress {...run} /> },
  { title: "By", kind: "extra", cell: ({ startedBy }) => <Actor actor={startedBy} /> },
  { title: "Started", kind: "extra", cell: ({ meta }) => <Time unixMs={meta?.createdUnixMs} /> },
];

const SCHEDULES: Column<MaintenanceSchedule>[] = [
  { title: "Schedule", cell: ({ meta, lastResult }) => <Name text={meta?.name ?? ""} note={lastResult} /> },
  { title: "Windows", cell: ({ windows, timeZone }) => `${windows.join(", ")} ${timeZone}` },
  { title: "Next", cell: ({ nextStartUnixMs }) => <Time ahead unixMs={nextStartUnixMs} /> },
];

const idOf = ({ meta }: Maintenance | MaintenanceSchedule) => meta?.id ?? "";

export function MaintenanceView() {
  return (
    <Page title="Maintenance">
      <Card title="Runs" flush>
        <Loaded query={useStored("maintenance", "", 10_000)}>
          {({ maintenances }) =>
            maintenances.length ? (
              <Table rows={[...maintenances].sort((a, b) => b.number - a.number)} columns={RUNS} rowKey={idOf} />
            ) : (
              <Empty title="No maintenance runs">
                Patch and reboot hosts one by one with <code>fairway maintenance run</code>.
              </Empty>
            )
          }
        </Loaded>
      </Card>
      <Card title="Schedules" flush>
        <Loaded query={useStored("schedule", "", 30_000)}>
          {({ schedules }) =>
            schedules.length ? (
              <Table rows={schedules} columns={SCHEDULES} rowKey={idOf} />
            ) : (
              <Empty title="No schedules" />
            )
          }
        </Loaded>
      </Card>
    </Page>
  );
}

function stepText({ steps, state }: MaintenanceHost) {
  const name = state !== MaintenanceHost_State.DONE && MaintenanceStep[steps.at(-1)?.step ?? -1];
  return name ? capital(name.toLowerCase().replace("_", " ")) : <Nothing />;
}

function Run({ run }: { run: Maintenance }) {
  const name = run.meta?.name ?? "";
  const open = run.state === Maintenance_State.RUNNING || run.state === Maintenance_State.PAUSED;
  const right = { action: "SteerMaintenance" };
  const steer =
    (verb: Verb, done: string, host = "") =>
    () =>
      control.steerMaintenance({ run: idOf(run), verb, host }).then(() => done);
  const columns: Column<MaintenanceHost>[] = [
    { title: "Host", cell: (host) => <Name href={links.host(host.name)} text={host.name} note={host.message} /> },
    { title: "Status", cell: ({ state }) => <Badge status={HOST_STATES[state] ?? UNKNOWN} /> },
    { title: "Step", cell: stepText },
    { title: "Ended", kind: "extra", cell: ({ endedUnixMs }) => <Time unixMs={endedUnixMs} /> },
    {
      title: "Skip",
      kind: "tools",
      cell: (host) =>
        open &&
        host.state === MaintenanceHost_State.FAILED && (
          <Action
            label="Skip"
            look="small"
            right={right}
            question={`Skip ${host.name}?`}
            run={steer(Verb.SKIP, `Skipped ${host.name}.`, host.name)}
          >
            <p>The run continues without this host.</p>
          </Action>
        ),
    },
  ];
  const actions = open && (
    <>
      {run.state === Maintenance_State.PAUSED ? (
        <Action label="Resume" right={right} question={`Resume ${name}?`} run={steer(Verb.RESUME, `Resumed ${name}.`)}>
          <p>A host that failed is tried again.</p>
        </Action>
      ) : (
        <Action label="Pause" right={right} question={`Pause ${name}?`} run={steer(Verb.PAUSE, `Paused ${name}.`)}>
          <p>Hosts in progress finish, and no further one starts.</p>
        </Action>
      )}
      <Action
        label="Abort"
        danger
        right={right}
        question={`Abort ${name}?`}
        run={steer(Verb.ABORT, `Aborted ${name}.`)}
      >
        <p>This ends the run and removes its cordons. A command that has started finishes.</p>
      </Action>
    </>
  );
  const facts = {
    "Hosts done": <Progress {...run} />,
    Updates: run.spec?.patch && "Installed with apt",
    Command: code(run.spec?.command),
    Script: code(run.spec?.scriptName),
    Reboot: run.spec?.reboot ? "Yes" : run.spec?.rebootIfNeeded || run.spec?.patch ? "If needed" : "No",
    Started: (
      <>
        <Time unixMs={run.meta?.createdUnixMs} /> by <Actor actor={run.startedBy} />
      </>
    ),
    Ended: run.endedUnixMs > 0 && <Time unixMs={run.endedUnixMs} />,
  };
  return (
    <Page title={name} above={[["Maintenance", "/maintenance"]]} status={RUN_STATES[run.state]} actions={actions}>
      <ProblemNotice text={open ? run.message : ""} />
      <Card>
        <Facts facts={facts} />
      </Card>
      <Card title="Hosts" flush>
        <Table rows={run.hosts} columns={columns} rowKey={({ nodeId }) => nodeId} />
      </Card>
    </Page>
  );
}

export function RunView({ name }: { name: string }) {
  return (
    <Loaded query={useStored("maintenance", name, 3000)}>
      {({ maintenances: [run] }) => run && <Run run={run} />}
    </Loaded>
  );
}

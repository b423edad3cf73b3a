// One task.
import { control, inTenant } from "../api/client";
import { HistoryCharts } from "../charts";
import { Action, IfAllowed } from "../components/action";
import { Card } from "../components/card";
import { Icon } from "../components/icons";
import { Page, Tabs } from "../components/page";
import { List, type Row } from "../components/table";
import { code, Facts, Time } from "../components/values";
import { DesiredState, Health, TaskState } from "../gen/api_pb";
import { links } from "../links";
import { LogView } from "../logs";
import { Detail, limitsOf, specFacts, useInspect } from "./detail";
import { EVENTS, fullName, hostLink, TASKS } from "./listings";
import { ProblemNotice } from "./problems";
import { taskStatus } from "./status";
import { Why } from "./why";

const HEALTH: Partial<Record<Health, string>> = {
  [Health.STARTING]: "Starting",
  [Health.HEALTHY]: "Healthy",
  [Health.UNHEALTHY]: "Unhealthy",
  [Health.NOT_READY]: "Not ready",
};

function TaskActions({ task }: { task: Row<"task"> }) {
  const { id, tenant, app, its } = task;
  const name = fullName(task);
  const restart = () => control.restartTasks({ target: id }, inTenant(tenant)).then(({ message }) => message);
  return (
    <>
      <IfAllowed right={{ action: "Exec", tenant, object: id }}>
        <a class="button" href={links.shell(tenant, id, name)} target="_blank" rel="noopener">
          <Icon name="shell" /> Shell
        </a>
      </IfAllowed>
      {its.desired === DesiredState.RUNNING && (
        <Action
          label="Restart"
          danger
          right={{ action: "RestartTasks", tenant, object: app }}
          question={`Restart ${name}?`}
          run={restart}
        >
          <p>A new task takes its place.</p>
        </Action>
      )}
    </>
  );
}

function Task({ task }: { task: Row<"task"> }) {
  const { id, tenant, app, its } = task;
  const stored = useInspect("task", task).data?.tasks[0];
  const serviceUrl = links.service(tenant, app, its.service);
  const facts = {
    Host: hostLink(its.node),
    Address: code(its.address),
    Health: HEALTH[its.health],
    Started: its.startedUnixMs > 0 && <Time unixMs={its.startedUnixMs} />,
    Ended: its.finishedUnixMs > 0 && <Time unixMs={its.finishedUnixMs} />,
    "Exit code":
      its.startedUnixMs > 0 &&
      its.finishedUnixMs > 0 &&
      !stored?.status?.endUnseen &&
      `${its.exitCode}${stored?.status?.outOfMemory ? " (out of memory)" : ""}`,
    Message: its.message !== task.problem && its.message,
    "Stopped because": stored?.desiredMessage,
    "Earlier failures": its.attempt > 0 && String(its.attempt),
    Revision: String(its.generation),
    ...specFacts(stored?.spec),
    ID: code(id),
  };
  return (
    <Page
      title={fullName(task)}
      above={[
        ["Apps", "/apps"],
        [app, links.app(tenant, app)],
        [its.service, serviceUrl],
      ]}
      status={taskStatus(task)}
      actions={its.state === TaskState.RUNNING && <TaskActions task={task} />}
    >
      <ProblemNotice text={task.problem} />
      <Tabs
        tabs={{
          overview: (
            <>
              <Card>
                <Facts facts={facts} />
              </Card>
              <List of={EVENTS} title="Events" filter={{ id }} />
            </>
          ),
          logs: its.nodeId ? (
            <LogView targets={[id]} tenant={tenant} />
          ) : (
            <>
              <p class="muted">This task has no log, because it has not had a host.</p>
              <Why target={id} tenant={tenant} />
            </>
          ),
          metrics: <HistoryCharts kind="slot" targets={[id]} tenant={tenant} limits={limitsOf(stored?.spec)} />,
          why: <Why target={id} tenant={tenant} />,
        }}
      />
    </Page>
  );
}

export function TaskView({ id }: { id: string }) {
  return (
    <Detail of={TASKS} filter={{ id, ended: true }} what={`task ${id}`}>
      {(task) => <Task task={task} />}
    </Detail>
  );
}

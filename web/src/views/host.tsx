// All hosts, and one of them.
import { control } from "../api/client";
import { useMay } from "../api/rights";
import { SEES_HOST_USAGE, useUsage } from "../api/usage";
import { HistoryCharts } from "../charts";
import { Action } from "../components/action";
import { Card } from "../components/card";
import { Page, Tabs } from "../components/page";
import { List, type Row } from "../components/table";
import { chips, code, Facts, Message, Reserved, Share, Time } from "../components/values";
import { bytes, cores, count } from "../format";
import { Availability } from "../gen/api_pb";
import { Detail, useInspect } from "./detail";
import { EVENTS, HOSTS, roleText, TASKS, VOLUMES } from "./listings";
import { Problems } from "./problems";
import { hostStatus } from "./status";
import { HostCpu, HostMemory } from "./usage";

function HostActions({ host: { id, name, its } }: { host: Row<"node"> }) {
  const right = { action: "UpdateNode" };
  const set = (availability: Availability, done: string) => async (field: (name: string) => string) => {
    const { node } = await control.updateNode({ node: id, availability, reason: field("reason") });
    const held = node?.availability !== availability && node?.cordons.find(({ holder }) => holder);
    return held ? `${name} is still held by ${held.owner}.` : `${name} ${done}.`;
  };
  const reason = (
    <label class="field">
      Reason <input name="reason" maxLength={200} autoComplete="off" />
    </label>
  );
  return (
    <>
      {its.availability === Availability.ACTIVE ? (
        <Action
          label="Cordon"
          right={right}
          question={`Cordon ${name}?`}
          run={set(Availability.CORDONED, "is cordoned")}
        >
          <p>It keeps its tasks and gets no new ones.</p>
          {reason}
        </Action>
      ) : (
        <Action
          label="Activate"
          look="primary"
          right={right}
          question={`Activate ${name}?`}
          run={set(Availability.ACTIVE, "is active")}
        >
          <p>It gets new tasks again. Those that were moved away stay where they are.</p>
        </Action>
      )}
      {its.availability !== Availability.DRAINING && (
        <Action
          label="Drain"
          danger
          right={right}
          question={`Drain ${name}?`}
          run={set(Availability.DRAINING, "is draining")}
        >
          <p>This moves its tasks to other hosts, and it gets no new ones. It has {count(its.taskCount, "task")}.</p>
          {reason}
        </Action>
      )}
    </>
  );
}

function Host({ host }: { host: Row<"node"> }) {
  const { id, name, its } = host;
  const node = useInspect("node", host).data?.nodes[0];
  const system = node?.description;
  const seesUsage = useMay(SEES_HOST_USAGE);
  const usage = useUsage("host", [host])?.get(id);
  const limits = { cpu: Number(its.machineCpuMillis) / 1000, memory: Number(its.machineMemoryBytes) };
  const facts = {
    Role: roleText(its),
    Address: code(its.address),
    CPU: usage && <HostCpu its={its} usage={usage} />,
    Memory: usage && <HostMemory its={its} usage={usage} />,
    "Fullest disk": usage && <Share share={usage.disk_full} />,
    "Cores reserved": <Reserved part={its.cpuReservedMillis} whole={its.cpuMillis} unit={cores} />,
    "Memory reserved": <Reserved part={its.memoryReservedBytes} whole={its.memoryBytes} unit={bytes} />,
    "State changed": <Time unixMs={its.stateSinceUnixMs} />,
    System: system?.operatingSystem,
    Kernel: system?.kernel && `${system.kernel} (${system.architecture})`,
    Fairway: its.fairwayVersion,
    containerd: system?.containerdVersion,
    ID: code(id),
    Labels: chips(node?.meta?.labels),
  };
  return (
    <Page title={name} above={[["Hosts", "/hosts"]]} status={hostStatus(host)} actions={<HostActions host={host} />}>
      <Problems of={host} />
      {node?.conditions.map(
        ({ message }) =>
          !host.problem.includes(message) && (
            <p key={message} class="notice info">
              <Message text={message} />
            </p>
          ),
      )}
      {node?.cordons.map(({ holder, owner, reason, availability }) => (
        <p key={holder} class="notice info">
          {availability === Availability.DRAINING ? "Drained" : "Cordoned"} by {owner}
          {reason && `: ${reason}`}
        </p>
      ))}
      <Tabs
        tabs={{
          overview: (
            <>
              <Card>
                <Facts facts={facts} />
              </Card>
              <List of={TASKS} title="Tasks" filter={{ node: id }} without={["Host"]} />
            </>
          ),
          metrics: seesUsage && <HistoryCharts kind="host" targets={[id]} limits={limits} />,
          volumes: <List of={VOLUMES} filter={{ node: id }} without={["Host"]} />,
          events: <List of={EVENTS} filter={{ node: id }} />,
        }}
      />
    </Page>
  );
}

export function HostsView() {
  const metrics = useMay(SEES_HOST_USAGE) && <HistoryCharts kind="host" targets={[]} />;
  return (
    <Page title="Hosts">
      <Tabs tabs={{ list: <List of={HOSTS} />, metrics }} />
    </Page>
  );
}

export function HostView({ name }: { name: string }) {
  return (
    <Detail of={HOSTS} filter={{ node: name }} what={`host ${name}`}>
      {(host) => <Host host={host} />}
    </Detail>
  );
}

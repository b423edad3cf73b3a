// The columns of each kind of list.
import type { ComponentChildren } from "preact";
import { Icon } from "../components/icons";
import type { Listing } from "../components/table";
import {
  Badge,
  code,
  Message,
  Nothing,
  Ready,
  Reserved,
  Share,
  type Status,
  Time,
  UsedBytes,
} from "../components/values";
import { bytes, capital, cores } from "../format";
import {
  AuditRecord_Outcome,
  type Event,
  SummaryQuery_Kind as Kind,
  type NodeSummary,
  type PortSpec,
} from "../gen/api_pb";
import { links } from "../links";
import { appStatus, hostStatus, isCompleted, isJob, serviceStatus, taskStatus, UNKNOWN, volumeStatus } from "./status";
import { Urls } from "./urls";
import { Cpu, HostCpu, HostMemory, LastBackup, ServiceMemory, VolumeUse } from "./usage";

const URLS_IN_ROW_MAX = 2;
const TRASH_ACTIONS = ["trashed", "expired", "evicted", "deleted"];
const PROBLEMS = { "Only problems": { problems: true } };

export function fullName({ app, name }: { app: string; name: string }): string {
  return app ? `${app}/${name}` : name;
}

export function TenantTag({ tenant }: { tenant: string | undefined }) {
  return tenant && tenant !== "default" ? (
    <span class="tag" title="Tenant">
      {tenant}
    </span>
  ) : null;
}

/** The first cell of a row: a link, with a line below it. */
export function Name({ href, text, tenant, note }: { href?: string; text: string; tenant?: string; note?: string }) {
  return (
    <>
      {href ? (
        <a class="name" href={href}>
          {text}
        </a>
      ) : (
        <span class="name">{text}</span>
      )}
      <TenantTag tenant={tenant} />
      {note && (
        <div class="note">
          <Message text={note} />
        </div>
      )}
    </>
  );
}

export function hostLink(name: string): ComponentChildren {
  return name && <a href={links.host(name)}>{name}</a>;
}

export function LogLink({ taskId, of }: { taskId: string; of: string }) {
  return taskId ? (
    <a class="button small" href={links.taskLog(taskId)} aria-label={`Log of ${of}`}>
      <Icon name="log" /> Log
    </a>
  ) : null;
}

export function portsText(ports: PortSpec[]): string {
  return ports
    .map(({ published, target, protocol }) => `${published ? `${published}:` : ""}${target}/${protocol}`)
    .join(", ");
}

export function roleText(host: NodeSummary): string {
  return host.leader ? "Leader" : host.voter ? "Voter" : "Worker";
}

/** Who made a change. */
export function Actor({ actor }: { actor: string }) {
  return actor ? <span class="tag actor">{actor}</span> : <span class="muted">cluster</span>;
}

export function subjectUrl({ kind, action, subject, subjectId, tenant, app }: Event): string | undefined {
  if (kind === "alert") return "/alerts";
  if (action === "removed" || !subjectId) return undefined;
  if (kind === "node") return links.host(subjectId);
  if (kind === "task") return links.task(subjectId);
  if (kind === "volume") return TRASH_ACTIONS.includes(action) ? "/trash" : links.volume(subjectId);
  if (kind === "maintenance") return links.maintenance(subjectId);
  if (kind === "service" && app) return links.service(tenant, app, subject.slice(subject.lastIndexOf("/") + 1));
  return kind === "app" && app ? links.app(tenant, app) : undefined;
}

export function eventStatus({ kind, action, warning }: Event): Status {
  const isTrouble = warning || (kind === "alert" && action === "firing");
  return [isTrouble ? "warn" : "idle", capital(`${kind === "node" ? "host" : kind} ${action.replaceAll("-", " ")}`)];
}

export const HOSTS: Listing<"node"> = {
  kind: Kind.NODE,
  details: "node",
  plural: "hosts",
  measured: "host",
  choices: PROBLEMS,
  columns: [
    { title: "Host", cell: (row) => <Name href={links.host(row.name)} text={row.name} note={row.problem} /> },
    { title: "Status", cell: (row) => <Badge status={hostStatus(row)} /> },
    { title: "Role", kind: "extra", cell: ({ its }) => roleText(its) },
    { title: "Address", kind: "extra", cell: ({ its }) => code(its.address) },
    { title: "Tasks", cell: ({ its }) => its.taskCount },
    { title: "CPU", kind: "extra", withUsage: true, cell: (row) => <HostCpu {...row} /> },
    { title: "Memory", kind: "extra", withUsage: true, cell: (row) => <HostMemory {...row} /> },
    { title: "Disk", withUsage: true, cell: ({ usage }) => <Share share={usage.disk_full} /> },
    {
      title: "Cores reserved",
      withUsage: false,
      kind: "extra",
      cell: ({ its }) => <Reserved part={its.cpuReservedMillis} whole={its.cpuMillis} unit={cores} />,
    },
    {
      title: "Memory reserved",
      withUsage: false,
      kind: "extra",
      cell: ({ its }) => <Reserved part={its.memoryReservedBytes} whole={its.memoryBytes} unit={bytes} />,
    },
    { title: "Version", kind: "extra", cell: ({ its }) => its.fairwayVersion },
  ],
};

const DEPLOY_HINT = (
  <>
    Deploy a Compose file with <code>fairway deploy</code>.
  </>
);

export const APPS: Listing<"appSummary"> = {
  kind: Kind.APP,
  details: "appSummary",
  plural: "apps",
  measured: "app",
  hint: DEPLOY_HINT,
  choices: PROBLEMS,
  columns: [
    {
      title: "App",
      cell: (row) => (
        <>
          <Name href={links.app(row.tenant, row.name)} text={row.name} tenant={row.tenant} note={row.problem} />
          <Urls urls={row.its.urls} shownMax={URLS_IN_ROW_MAX} />
        </>
      ),
    },
    { title: "Status", cell: (row) => <Badge status={appStatus(row)} /> },
    { title: "Ready", cell: ({ its }) => <Ready {...its} /> },
    { title: "CPU", kind: "extra", withUsage: true, cell: ({ usage }) => <Cpu usage={usage} /> },
    { title: "Memory", kind: "extra", withUsage: true, cell: ({ usage }) => <UsedBytes used={usage.memory} /> },
    { title: "Services", kind: "extra", cell: ({ its }) => its.serviceCount },
    { title: "Deployed", kind: "extra", cell: ({ its }) => <Time unixMs={its.updatedUnixMs} /> },
  ],
};

export const SERVICES: Listing<"service"> = {
  kind: Kind.SERVICE,
  details: "service",
  plural: "services",
  measured: "service",
  hint: DEPLOY_HINT,
  choices: PROBLEMS,
  columns: [
    {
      title: "Service",
      cell: (row) => (
        <Name
          href={links.service(row.tenant, row.app, row.name)}
          text={fullName(row)}
          tenant={row.tenant}
          note={row.problem}
        />
      ),
    },
    { title: "Status", cell: (row) => <Badge status={serviceStatus(row)} /> },
    {
      title: "Ready",
      cell: ({ its }) =>
        isJob(its.kind) ? <span class="muted">job</span> : isCompleted(its) ? <Nothing /> : <Ready {...its} />,
    },
    { title: "CPU", kind: "extra", withUsage: true, cell: ({ usage }) => <Cpu usage={usage} /> },
    { title: "Memory", kind: "extra", withUsage: true, cell: (row) => <ServiceMemory {...row} /> },
    { title: "Image", kind: "extra", cell: ({ its }) => code(its.image) },
    { title: "Ports", kind: "extra", cell: ({ its }) => code(portsText(its.ports)) || <Nothing /> },
    { title: "Log", kind: "tools", cell: (row) => <LogLink taskId={row.its.failedTaskId} of={fullName(row)} /> },
  ],
};

export const TASKS: Listing<"task"> = {
  kind: Kind.TASK,
  details: "task",
  plural: "tasks",
  choices: { ...PROBLEMS, "Include ended": { ended: true } },
  columns: [
    {
      title: "Task",
      cell: (row) => (
        <Name
          href={links.task(row.id)}
          text={fullName(row)}
          tenant={row.tenant}
          note={row.problem || row.its.message}
        />
      ),
    },
    { title: "Status", cell: (row) => <Badge status={taskStatus(row)} /> },
    { title: "Host", kind: "extra", cell: ({ its }) => hostLink(its.node) || <Nothing /> },
    { title: "Image", kind: "extra", cell: ({ its }) => code(its.image) },
    { title: "Address", kind: "extra", cell: ({ its }) => code(its.address) || <Nothing /> },
    { title: "Started", kind: "extra", cell: ({ its }) => <Time unixMs={its.startedUnixMs} /> },
    { title: "Log", kind: "tools", cell: (row) => <LogLink taskId={row.its.nodeId && row.id} of={fullName(row)} /> },
  ],
};

export const VOLUMES: Listing<"volume"> = {
  kind: Kind.VOLUME,
  details: "volume",
  plural: "volumes",
  measured: "volume",
  hint: "Named volumes of Compose files appear here.",
  choices: PROBLEMS,
  columns: [
    {
      title: "Volume",
      cell: (row) => <Name href={links.volume(row.id)} text={fullName(row)} tenant={row.tenant} note={row.problem} />,
    },
    { title: "Status", cell: (row) => <Badge status={volumeStatus(row)} /> },
    { title: "Host", kind: "extra", cell: ({ its }) => hostLink(its.node) || <Nothing /> },
    { title: "Used", kind: "extra", withUsage: true, cell: (row) => <VolumeUse {...row} /> },
    { title: "Last backup", cell: ({ its }) => <LastBackup its={its} /> },
    { title: "Copies", kind: "extra", cell: ({ its }) => its.copyCount },
    { title: "Snapshots", kind: "extra", cell: ({ its }) => its.snapshotCount },
  ],
};

export const ROUTES: Listing<"route"> = {
  kind: Kind.ROUTE,
  details: "route",
  plural: "routes",
  hint: (
    <>
      A service declares its routes in <code>x-fairway.http</code>.
    </>
  ),
  choices: PROBLEMS,
  columns: [
    {
      title: "Route",
      cell: ({ its, tenant, app, problem }) => (
        <Name
          href={links.serviceTab(tenant, app, its.service, "routes")}
          text={`${its.host || "*"}${its.path}`}
          tenant={tenant}
          note={problem}
        />
      ),
    },
    { title: "Status", cell: ({ problem }) => <Badge status={problem ? ["warn", "Degraded"] : ["ok", "Active"]} /> },
    {
      title: "Service",
      kind: "extra",
      cell: ({ its, tenant, app }) => (
        <a href={links.service(tenant, app, its.service)}>
          {app}/{its.service}
        </a>
      ),
    },
    { title: "Endpoints", cell: ({ its }) => its.endpointCount },
    { title: "TLS", kind: "extra", cell: ({ its }) => its.tls || <Nothing /> },
    { title: "Certificate expires", kind: "extra", cell: ({ its }) => <Time ahead unixMs={its.expiresUnixMs} /> },
  ],
};

export const EVENTS: Listing<"event"> = {
  kind: Kind.EVENT,
  details: "event",
  plural: "events",
  choices: { "Only warnings": { problems: true } },
  columns: [
    {
      title: "Subject",
      cell: ({ its }) => <Name href={subjectUrl(its)} text={its.subject} tenant={its.tenant} note={its.message} />,
    },
    { title: "Event", cell: ({ its }) => <Badge status={eventStatus(its)} /> },
    { title: "By", kind: "extra", cell: ({ its }) => <Actor actor={its.actor} /> },
    { title: "When", kind: "when", cell: ({ its }) => <Time unixMs={its.unixMs} /> },
  ],
};

const OUTCOMES: Partial<Record<AuditRecord_Outcome, Status>> = {
  [AuditRecord_Outcome.ALLOWED]: ["ok", "Allowed"],
  [AuditRecord_Outcome.REFUSED]: ["bad", "Refused"],
  [AuditRecord_Outcome.FAILED]: ["warn", "Failed"],
};

export const AUDIT: Listing<"audit"> = {
  kind: Kind.AUDIT,
  details: "audit",
  plural: "audit records",
  choices: { "Refused or failed": { problems: true } },
  columns: [
    {
      title: "Action",
      cell: ({ its, tenant }) => {
        const details = Object.entries(its.details).map(([name, value]) => `${name}=${value}`);
        const named = its.objects.find(({ id }) => id === its.target);
        const text = `${its.action} ${named ? fullName(named) : its.target}${its.count > 1 ? ` (${its.count} times)` : ""}`;
        return (
          <Name
            text={text}
            tenant={tenant}
            note={[its.reason, ...details, its.command.join(" ")].filter(Boolean).join(" · ")}
          />
        );
      },
    },
    { title: "By", cell: ({ its }) => <Actor actor={its.actor} /> },
    { title: "Outcome", cell: ({ its }) => <Badge status={OUTCOMES[its.outcome] ?? UNKNOWN} /> },
    { title: "From", kind: "extra", cell: ({ its }) => code(its.origin) },
    { title: "When", kind: "when", cell: ({ its }) => <Time unixMs={its.unixMs} /> },
  ],
};

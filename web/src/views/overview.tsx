// The first page: what is wrong now, what changed in the last hour, and who changed it.
import type { ComponentChildren } from "preact";
import { useOverview, useRows } from "../api/live";
import { Card } from "../components/card";
import { Icon, type IconName } from "../components/icons";
import { Page } from "../components/page";
import { Empty, Loaded } from "../components/states";
import { ShortList } from "../components/table";
import { Badge, Message, type Status, Time, type Tone } from "../components/values";
import { capital, count } from "../format";
import { type Alert, type Event, type Overview, type Problem, Problem_Kind } from "../gen/api_pb";
import { links } from "../links";
import { useStore } from "../store";
import { alertStatus, alertUrl, firing } from "./alerts";
import { Actor, APPS, eventStatus, fullName, HOSTS, LogLink, Name, subjectUrl } from "./listings";
import { Regions } from "./regions";

const PROBLEMS_SHOWN_MAX = 50;
const ROWS_SHOWN_MAX = 5;

const PROBLEMS: Partial<Record<Problem_Kind, Status>> = {
  [Problem_Kind.NODE_DOWN]: ["bad", "Host down"],
  [Problem_Kind.NODE_UNFIT]: ["warn", "Host unfit"],
  [Problem_Kind.SERVICE_DOWN]: ["bad", "Service down"],
  [Problem_Kind.BELOW_REPLICAS]: ["warn", "Below replicas"],
  [Problem_Kind.ROLLOUT_STUCK]: ["warn", "Rollout stuck"],
  [Problem_Kind.JOB_FAILED]: ["bad", "Job failed"],
  [Problem_Kind.VOLUME]: ["warn", "Volume degraded"],
};

/** A problem or an alert. */
interface Trouble {
  key: string;
  status: Status;
  name: string;
  tenant?: string;
  url?: string;
  whyUrl?: string;
  message: string;
  sinceUnixMs: bigint;
  taskId: string;
}

function ofProblem(problem: Problem): Trouble {
  const { kind, id, tenant, app, name } = problem;
  const trouble = {
    ...problem,
    key: `${id}/${kind}`,
    name: fullName(problem),
    status: PROBLEMS[kind] ?? ["warn", "Problem"],
  };
  if (kind === Problem_Kind.NODE_DOWN || kind === Problem_Kind.NODE_UNFIT) return { ...trouble, url: links.host(name) };
  if (kind === Problem_Kind.VOLUME) return { ...trouble, url: links.volume(id) };
  return { ...trouble, url: links.service(tenant, app, name), whyUrl: links.serviceTab(tenant, app, name, "why") };
}

function ofAlert(alert: Alert): Trouble {
  const { meta, subject, reason } = alert;
  const status: Status = [alertStatus(alert)[0], capital(meta?.name.replaceAll("-", " ") ?? "")];
  return {
    ...alert,
    key: meta?.id ?? "",
    status,
    name: subject,
    tenant: meta?.tenant,
    url: alertUrl(alert),
    message: reason,
  };
}

function Troubles({ troubles, total }: { troubles: Trouble[]; total: number }) {
  if (!total) {
    return (
      <div class="all-well ok">
        <Icon name="check" />
        <Empty title="Nothing is wrong">No host, service or volume has a problem, and no alert is firing.</Empty>
      </div>
    );
  }
  return (
    <ul class="feed">
      {troubles.map(({ key, status, name, tenant, url, whyUrl, message, sinceUnixMs, taskId }) => (
        <li key={key} class={`marked ${status[0]}`}>
          <div>
            <Name href={url} text={name} tenant={tenant} /> <Badge status={status} />
            <div class="note">
              <Message text={message} />
            </div>
          </div>
          <div class="toolbar">
            {sinceUnixMs > 0 && <Time unixMs={sinceUnixMs} />}
            <LogLink taskId={taskId} of={name} />
            {!taskId && whyUrl && (
              <a class="button small" href={whyUrl}>
                Why?
              </a>
            )}
          </div>
        </li>
      ))}
      {total > troubles.length && (
        <li>
          <p class="muted">
            And {total - troubles.length} more: see <a href="/hosts?filter=only-problems">hosts</a>,{" "}
            <a href="/services?filter=only-problems">services</a>, <a href="/volumes?filter=only-problems">volumes</a>{" "}
            and <a href="/alerts">alerts</a>.
          </p>
        </li>
      )}
    </ul>
  );
}

function Changes({ changes }: { changes: Event[] }) {
  if (!changes.length) return <Empty title="Nothing has changed in the last hour" />;
  return (
    <ul class="feed timeline" tabIndex={0} aria-label="Changes">
      {changes.map((event) => (
        <li
          key={`${event.revision}/${event.subjectId}/${event.action}`}
          class={event.warning ? "warn" : event.actor ? "info" : "idle"}
        >
          <div>
            <Name href={subjectUrl(event)} text={event.subject} tenant={event.tenant} />{" "}
            <span class="muted">{eventStatus(event)[1].toLowerCase()}</span>
            {event.message && (
              <div class="note">
                <Message text={event.message} />
              </div>
            )}
          </div>
          <div class="toolbar">
            {event.actor && <Actor actor={event.actor} />}
            <Time unixMs={event.unixMs} />
          </div>
        </li>
      ))}
    </ul>
  );
}

function Tile({
  href,
  icon,
  title,
  tone,
  children,
}: {
  href: string;
  icon: IconName;
  title: string;
  tone: Tone;
  children: ComponentChildren;
}) {
  return (
    <a class={`card tile ${tone}`} href={href}>
      <Icon name={icon} />
      <span>{title}</span>
      <strong>{children}</strong>
    </a>
  );
}

function Summary({ overview, children }: { overview: Overview; children: ComponentChildren }) {
  const alerts = useStore(firing);
  const { counts, problems, problemCount, changes } = overview;
  const listed = new Set(problems.map(({ id }) => id));
  const others = alerts?.filter(({ subjectId, explainedBy }) => !listed.has(subjectId) && !explainedBy) ?? [];
  const troubles = [...problems.map(ofProblem), ...others.map(ofAlert)].slice(0, PROBLEMS_SHOWN_MAX);
  const share = (part: number, whole: number) => (
    <>
      {part.toLocaleString("en")} <small>of {whole.toLocaleString("en")}</small>
    </>
  );
  return (
    <>
      {counts && (
        <div class="tiles">
          <Tile href="/hosts" icon="host" title="Hosts ready" tone={counts.nodesReady < counts.nodes ? "bad" : "ok"}>
            {share(counts.nodesReady, counts.nodes)}
          </Tile>
          <Tile href="/services" icon="service" title="Services" tone="info">
            {counts.services.toLocaleString("en")} <small>in {count(counts.apps, "app")}</small>
          </Tile>
          <Tile
            href="/tasks"
            icon="task"
            title="Tasks ready"
            tone={counts.tasksReady < counts.tasksWanted ? "warn" : "ok"}
          >
            {share(counts.tasksReady, counts.tasksWanted)}
          </Tile>
          <Tile
            href="/alerts"
            icon="alert"
            title="Alerts firing"
            tone={alerts?.length ? "bad" : alerts ? "ok" : "idle"}
          >
            {alerts?.length ?? "–"}
          </Tile>
        </div>
      )}
      <div class="columns">
        <div class="stack">
          <Card title="What is wrong now" flush>
            <Troubles troubles={troubles} total={problemCount + others.length} />
          </Card>
          {children}
        </div>
        <Card title="Changed in the last hour" tools={<a href="/events">All events</a>} flush>
          <Changes changes={changes} />
        </Card>
      </div>
    </>
  );
}

export function OverviewView() {
  // Asked for here, so that the first reply of the stream has all three.
  const overview = useOverview();
  const apps = useRows({ kind: APPS.kind, limit: ROWS_SHOWN_MAX });
  const hosts = useRows({ kind: HOSTS.kind, limit: ROWS_SHOWN_MAX });
  return (
    <Page title="Overview">
      <Loaded query={overview}>
        {(data) => (
          <Summary overview={data}>
            <Regions />
            <ShortList of={APPS} page={apps} title="Apps" without={["Services", "Deployed"]} />
            <ShortList
              of={HOSTS}
              page={hosts}
              title="Hosts"
              without={["Address", "Cores reserved", "Memory reserved", "Version"]}
            />
          </Summary>
        )}
      </Loaded>
    </Page>
  );
}

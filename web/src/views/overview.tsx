// The first page: what is wrong now, what changed in the last hour, and who changed it.
import type { ComponentChildren } from "preact";
import { useOverview, useRows } from "../api/live";
import { Card } from "../components/card";
import { Icon, type IconName } from "../components/icons";
import { Page } from "../components/page";
import { Empty, Loaded } from "../components/states";
import { ShortList } from "../components/table";
import { Badge, type Status, Time, type Tone } from "../components/values";
import { capital, count } from "../format";
import { HealthState, type Overview, type Problem, Problem_Kind } from "../gen/api_pb";
import { links } from "../links";
import { useStore } from "../store";
import { firing } from "./alerts";
import { beneath, type CauseGroup, groupByCause, problemKey, type Stated } from "./cause-groups";
import { Changes } from "./changes";
import { APPS, fullName, HOSTS, LogLink, Name } from "./listings";
import { Affected, Explanation, problemUrl } from "./problems";
import { Regions } from "./regions";
import { HEALTH } from "./status";

const ROWS_SHOWN_MAX = 5;

const PROBLEMS: Partial<Record<Problem_Kind, Status>> = {
  [Problem_Kind.NODE_DOWN]: ["bad", "Host down"],
  [Problem_Kind.NODE_UNFIT]: ["warn", "Host unfit"],
  [Problem_Kind.SERVICE_DOWN]: ["bad", "Service down"],
  [Problem_Kind.BELOW_REPLICAS]: ["warn", "Below replicas"],
  [Problem_Kind.ROLLOUT_STUCK]: ["warn", "Rollout stuck"],
  [Problem_Kind.JOB_FAILED]: ["bad", "Job failed"],
};
const SUBJECT_KINDS: Partial<Record<Problem_Kind, string>> = {
  [Problem_Kind.NODE_DOWN]: "node",
  [Problem_Kind.NODE_UNFIT]: "node",
  [Problem_Kind.VOLUME]: "volume",
};

/** The problem as ListProblems has it. Of a host that is down, some users may see only the message. */
function currentOf(problem: Problem): Stated {
  const { kind, id, tenant, app, message } = problem;
  const subjectKind = SUBJECT_KINDS[kind] ?? "service";
  const plain = { tenant, app, subject: fullName(problem), subjectKind, subjectId: id, reason: message };
  return problem.current ?? { ...plain, name: "", state: HealthState.HEALTHY, advice: "", causes: [] };
}

function statusOf({ name, state }: Stated, entry?: Problem): Status {
  const [tone, text] = (entry && PROBLEMS[entry.kind]) ?? ["warn", capital(name.replaceAll("-", " ") || "Problem")];
  return [HEALTH[state]?.[0] ?? tone, text];
}

function Actions({ entry }: { entry: Problem }) {
  const { tenant, app, name, sinceUnixMs, taskId } = entry;
  const { subject, subjectKind } = currentOf(entry);
  return (
    <div class="toolbar">
      {sinceUnixMs > 0 && <Time unixMs={sinceUnixMs} />}
      <LogLink taskId={taskId} of={subject} />
      {!taskId && subjectKind === "service" && (
        <a class="button small" href={links.serviceTab(tenant, app, name, "why")}>
          Why?
        </a>
      )}
    </div>
  );
}

/** A root cause has no `entry` if the overview lists another problem of its subject, or none. */
function Trouble({ problem, entry }: { problem: Stated; entry?: Problem }) {
  return (
    <div>
      <div class="trouble-head">
        <div>
          <Name href={problemUrl(problem)} text={problem.subject} tenant={problem.tenant} />{" "}
          <Badge status={statusOf(problem, entry)} />
        </div>
        {entry && <Actions entry={entry} />}
      </div>
      <Explanation problem={problem} />
    </div>
  );
}

function TroubleGroup({ group: { root, head, affected } }: { group: CauseGroup<Problem> }) {
  const problem = head ? currentOf(head) : root;
  const tones = [statusOf(problem, head), ...affected.map((entry) => statusOf(currentOf(entry), entry))].map(
    ([tone]) => tone,
  );
  return (
    <li class={`marked ${tones.includes("bad") ? "bad" : tones[0]}`}>
      <Trouble problem={problem} entry={head} />
      <Affected>
        {affected.map((entry) => (
          <Trouble key={problemKey(currentOf(entry))} problem={beneath(root, currentOf(entry))} entry={entry} />
        ))}
      </Affected>
    </li>
  );
}

function Troubles({ problems, total }: { problems: Problem[]; total: number }) {
  if (!total) {
    return (
      <div class="all-well ok">
        <Icon name="check" />
        <Empty title="Nothing is wrong">The cluster knows of no problem.</Empty>
      </div>
    );
  }
  return (
    <ul class="feed troubles">
      {groupByCause(problems, currentOf).map((group) => (
        <TroubleGroup key={problemKey(group.root)} group={group} />
      ))}
      {total > problems.length && (
        <li>
          <p class="muted">
            And {total - problems.length} more: see <a href="/hosts?filter=only-problems">hosts</a>,{" "}
            <a href="/services?filter=only-problems">services</a>, <a href="/volumes?filter=only-problems">volumes</a>{" "}
            and <a href="/alerts">alerts</a>.
          </p>
        </li>
      )}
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
            {alerts?.length ?? <small>loading…</small>}
          </Tile>
        </div>
      )}
      <div class="columns">
        <div class="stack">
          <Card title="What is wrong now" flush>
            <Troubles problems={problems} total={problemCount} />
          </Card>
          {children}
        </div>
        <Card title="Changed in the last hour" tools={<a href="/events">All events</a>} flush>
          <Changes events={changes} />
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
            <ShortList of={APPS} page={apps} title="Apps" without={["CPU", "Memory", "Services", "Deployed"]} />
            <ShortList
              of={HOSTS}
              page={hosts}
              title="Hosts"
              without={["Role", "Address", "Tasks", "Cores reserved", "Memory reserved", "Version"]}
            />
          </Summary>
        )}
      </Loaded>
    </Page>
  );
}

// Alerts and silences.
import { useEffect } from "preact/hooks";
import { ALL_TENANTS, control, inTenant } from "../api/client";
import { useQuery } from "../api/query";
import type { Right } from "../api/rights";
import { Action } from "../components/action";
import { Card } from "../components/card";
import { Page, Tabs } from "../components/page";
import { Empty, Loaded } from "../components/states";
import { type Column, Table } from "../components/table";
import { Badge, Message, type Status, Time } from "../components/values";
import { count, dateTime } from "../format";
import { type Alert, Alert_State, AlertSeverity, type Silence } from "../gen/api_pb";
import { useParam, withParams } from "../router";
import { Store } from "../store";
import { Actor, LogLink, Name } from "./listings";
import { problemUrl } from "./problems";

const PAGE_ALERTS = 50;
const HOUR_MS = 3_600_000;
const SILENCE_HOURS = { "1 hour": 1, "4 hours": 4, "1 day": 24, "1 week": 168 };

/** Alerts that fire and are not silenced; undefined while they are not known. */
export const firing = new Store<Alert[] | undefined>(undefined);

function useAlerts(tenant: string, request: { resolved?: boolean; withoutLogLines?: boolean }, everyMs: number) {
  return useQuery((signal) => control.listAlerts(request, inTenant(tenant, signal)), [tenant, request], {
    kinds: ["alert", "silence"],
    everyMs,
  });
}

/** Keeps `firing` up to date. */
export function useFiringAlerts(tenant: string): void {
  const { data } = useAlerts(tenant, { withoutLogLines: true }, 30_000);
  useEffect(
    () => firing.set(data?.alerts.filter(({ state, silencedBy }) => state === Alert_State.FIRING && !silencedBy)),
    [data],
  );
}

function alertStatus({ state, severity, silencedBy }: Alert): Status {
  if (state === Alert_State.RESOLVED) return ["ok", "Resolved"];
  if (silencedBy) return ["idle", "Silenced"];
  if (state === Alert_State.PENDING) return ["info", "Pending"];
  return severity === AlertSeverity.CRITICAL ? ["bad", "Critical"] : ["warn", "Warning"];
}

/** What has no tenant belongs to the cluster, and only its admins silence that. */
function rightTo(action: string, { meta, app }: Alert | Silence): Right {
  return meta?.tenant ? { action, tenant: meta.tenant, object: app } : { action: "admin" };
}

function SilenceAction({ alert }: { alert: Alert }) {
  const run = async (field: (name: string) => string) => {
    const request = { target: alert.meta?.id, durationMs: BigInt(field("duration")), comment: field("comment") };
    const { silence } = await control.createSilence(request, inTenant(alert.meta?.tenant ?? ""));
    return `Silenced until ${dateTime(silence?.endsUnixMs ?? 0)}.`;
  };
  return (
    <Action
      label="Silence"
      look="small"
      right={rightTo("CreateSilence", alert)}
      question={`Silence ${alert.meta?.name} of ${alert.subject}?`}
      run={run}
    >
      <p>No receiver gets this alert until the silence ends. It stays on this page.</p>
      <label class="field">
        Duration
        <select name="duration">
          {Object.entries(SILENCE_HOURS).map(([text, hours]) => (
            <option key={text} value={hours * HOUR_MS}>
              {text}
            </option>
          ))}
        </select>
      </label>
      <label class="field">
        Comment <input name="comment" maxLength={200} autoComplete="off" />
      </label>
    </Action>
  );
}

function AlertItem({ alert }: { alert: Alert }) {
  const status = alertStatus(alert);
  const over = alert.state === Alert_State.RESOLVED;
  return (
    <li class={`marked ${status[0]}`}>
      <div>
        <Name
          href={problemUrl({ ...alert, tenant: alert.meta?.tenant ?? "" })}
          text={alert.subject}
          tenant={alert.meta?.tenant}
        />{" "}
        <code>{alert.meta?.name}</code> <Badge status={status} />
        <div>
          <Message text={alert.reason} />
        </div>
        {!over && (
          <div class="note">
            <Message text={alert.advice} />
          </div>
        )}
        {alert.logLines.length > 0 && (
          <details>
            <summary>Last log lines of {alert.task}</summary>
            <pre>{alert.logLines.join("\n")}</pre>
          </details>
        )}
      </div>
      <div class="toolbar">
        <Time unixMs={over ? alert.resolvedUnixMs : alert.sinceUnixMs} />
        <LogLink taskId={alert.taskId} of={alert.subject} />
        {!over && !alert.silencedBy && <SilenceAction alert={alert} />}
      </div>
    </li>
  );
}

function Alerts({ tenant, resolved }: { tenant: string; resolved: boolean }) {
  const query = useAlerts(tenant, { resolved }, resolved ? 30_000 : 5000);
  const start = Math.max(Number(useParam("after")[0]) || 0, 0);
  const end = start + PAGE_ALERTS;
  return (
    <Card flush>
      <Loaded query={query}>
        {({ alerts: all }) => {
          const alerts = all.filter(({ state }) => (state === Alert_State.RESOLVED) === resolved);
          if (!alerts.length) return <Empty title={resolved ? "No alert has resolved lately" : "No alert is firing"} />;
          return (
            <>
              <ul class="feed">
                {alerts.slice(start, end).map((alert) => (
                  <AlertItem key={alert.meta?.id} alert={alert} />
                ))}
              </ul>
              {(start > 0 || alerts.length > end) && (
                <nav class="pager" aria-label="Pages">
                  <span class="muted">{count(alerts.length, "alert")}</span>
                  {start > 0 && (
                    <a class="button small" href={withParams({ after: "" })}>
                      First page
                    </a>
                  )}
                  {alerts.length > end && (
                    <a class="button small" href={withParams({ after: String(end) })}>
                      Next page
                    </a>
                  )}
                </nav>
              )}
            </>
          );
        }}
      </Loaded>
    </Card>
  );
}

function EndSilence({ silence }: { silence: Silence }) {
  const run = () =>
    control
      .removeSilence({ silence: silence.meta?.id }, inTenant(silence.meta?.tenant ?? ""))
      .then(() => "The silence has ended.");
  return (
    <Action label="End" look="small" right={rightTo("RemoveSilence", silence)} question="End this silence?" run={run}>
      <p>Alerts that it holds back are sent if they still fire.</p>
    </Action>
  );
}

const SILENCES: Column<Silence>[] = [
  {
    title: "Silence",
    cell: ({ alert, subject, app, comment, meta }) => (
      <Name
        text={`${alert || "All alerts"} of ${subject || app || "everything"}`}
        tenant={meta?.tenant}
        note={comment}
      />
    ),
  },
  { title: "By", kind: "extra", cell: ({ createdBy }) => <Actor actor={createdBy} /> },
  { title: "Ends", cell: ({ endsUnixMs }) => <Time ahead unixMs={endsUnixMs} /> },
  { title: "End", kind: "tools", cell: (silence) => <EndSilence silence={silence} /> },
];

function Silences({ tenant }: { tenant: string }) {
  return (
    <Card flush>
      <Loaded query={useAlerts(tenant, { withoutLogLines: true }, 5000)}>
        {({ silences }) =>
          silences.length ? (
            <Table rows={silences} columns={SILENCES} rowKey={({ meta }) => meta?.id ?? ""} />
          ) : (
            <Empty title="No silences" />
          )
        }
      </Loaded>
    </Card>
  );
}

export function AlertsView({ tenant = ALL_TENANTS }: { tenant?: string }) {
  return (
    <Page title="Alerts">
      <Tabs
        tabs={{
          open: <Alerts tenant={tenant} resolved={false} />,
          resolved: <Alerts tenant={tenant} resolved />,
          silences: <Silences tenant={tenant} />,
        }}
      />
    </Page>
  );
}

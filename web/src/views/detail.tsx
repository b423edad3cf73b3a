// What the views of single objects share.
import type { ComponentChildren } from "preact";
import { ALL_TENANTS, control, inTenant } from "../api/client";
import { type DetailsCase, type Filter, useRow } from "../api/live";
import { type Query, useQuery } from "../api/query";
import type { Limits } from "../charts";
import { Card } from "../components/card";
import { Page } from "../components/page";
import { Loaded } from "../components/states";
import { type Listing, type Row, rowOf } from "../components/table";
import { chips, code } from "../components/values";
import { bytes, capital, cores } from "../format";
import type { InspectReply, ServiceSpec, Summary } from "../gen/api_pb";
import { portsText } from "./listings";

interface Props<Case extends DetailsCase> {
  of: Listing<Case>;
  filter: Filter;
  /** "host host-2" */
  what: string;
  children: (row: Row<Case>) => ComponentChildren;
}

/** Renders the one row that `filter` means, or why there is none. */
export function Detail<Case extends DetailsCase>({ of, filter, what, children }: Props<Case>) {
  const row = useRow({ ...filter, kind: of.kind }, what);
  if (row.data) return <>{children(rowOf(row.data, of.details))}</>;
  return (
    <Page title={capital(what)} above={[[capital(of.plural), `/${of.plural}`]]}>
      <Card flush>
        <Loaded query={row}>{() => null}</Loaded>
      </Card>
    </Page>
  );
}

/** The whole object of a row. It is read again when the row changes. */
export function useInspect(kind: string, { id, tenant, version }: Summary): Query<InspectReply> {
  const options = (signal: AbortSignal) => inTenant(kind === "node" ? ALL_TENANTS : tenant, signal);
  return useQuery((signal) => control.inspect({ kind, name: id }, options(signal)), [id], { version });
}

function amounts(cpuMillis: bigint | undefined, memoryBytes: bigint | undefined): string {
  return [cpuMillis && `${cores(cpuMillis)} cores`, memoryBytes && bytes(memoryBytes)].filter(Boolean).join(", ");
}

/** The limits of each task, for charts. */
export function limitsOf(spec: ServiceSpec | undefined): Limits {
  const { cpuLimitMillis = 0n, memoryLimitBytes = 0n } = spec?.resources ?? {};
  return { cpu: Number(cpuLimitMillis) / 1000, memory: Number(memoryLimitBytes) };
}

/** For Facts. The environment is left out: it often holds passwords, and screens get shared. */
export function specFacts(
  spec: ServiceSpec | undefined,
  labels?: Record<string, string>,
): Record<string, ComponentChildren> {
  const { container, resources } = spec ?? {};
  return {
    Image: code(container?.image),
    Command: code([...(container?.entrypoint?.values ?? []), ...(container?.command?.values ?? [])].join(" ")),
    Ports: code(portsText(spec?.ports ?? [])),
    Reserved: amounts(resources?.cpuReservedMillis, resources?.memoryReservedBytes),
    Limits: amounts(resources?.cpuLimitMillis, resources?.memoryLimitBytes),
    Mounts: code(container?.mounts.map(({ source, target }) => (source ? `${source}:${target}` : target)).join(", ")),
    Constraints: code(spec?.constraints.join(", ")),
    Schedule: code(spec?.schedule?.cron),
    Labels: chips({ ...container?.labels, ...labels }),
  };
}

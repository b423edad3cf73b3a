// What `fairway why` says: why tasks are where they are, or nowhere.
import { control, inTenant } from "../api/client";
import { useQuery } from "../api/query";
import { Card } from "../components/card";
import { Empty, Loaded } from "../components/states";
import { type Column, Table } from "../components/table";
import { Badge, Message } from "../components/values";
import { count } from "../format";
import type { WhyHost, WhyTask } from "../gen/api_pb";
import { hostLink } from "./listings";
import { TASKS, UNKNOWN } from "./status";

const HOSTS: Column<WhyHost>[] = [
  { title: "Host", cell: ({ node }) => hostLink(node) },
  {
    title: "What keeps it away",
    cell: ({ against }) =>
      against.length
        ? against.map(({ reason, remedy }) => (
            <div key={reason}>
              It {reason}
              {remedy && (
                <div class="note">
                  <Message text={remedy} />
                </div>
              )}
            </div>
          ))
        : "Nothing: it would fit",
  },
];

function Answer({ answer: { tasks, state, node, reason, hosts, hostsLeftOutCount, stops } }: { answer: WhyTask }) {
  return (
    <Card title={tasks.join(", ")} tools={<Badge status={TASKS[state] ?? UNKNOWN} />} flush>
      <div class="card-body">
        {node && <p>On {hostLink(node)}</p>}
        <p>
          <Message text={reason} />
        </p>
        {stops.length > 0 && <p>To make room, these stop: {stops.join(", ")}</p>}
        {hostsLeftOutCount > 0 && <p class="muted">Not listed: {count(hostsLeftOutCount, "host")}</p>}
      </div>
      {hosts.length > 0 && <Table rows={hosts} columns={HOSTS} rowKey={(host) => host.node} />}
    </Card>
  );
}

export function Why({ target, tenant }: { target: string; tenant: string }) {
  const why = useQuery((signal) => control.why({ target }, inTenant(tenant, signal)), [target], {
    kinds: ["task", "node"],
    everyMs: 10_000,
  });
  return (
    <Loaded query={why}>
      {({ tasks, leftOutCount }) => (
        <>
          {tasks.map((answer) => (
            <Answer key={answer.tasks.join()} answer={answer} />
          ))}
          {!tasks.length && (
            <Card flush>
              <Empty title="No task is waiting" />
            </Card>
          )}
          {leftOutCount > 0 && <p class="muted">Not looked at: {count(leftOutCount, "pending task")}</p>}
        </>
      )}
    </Loaded>
  );
}

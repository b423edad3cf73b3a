// What `fairway doctor` finds. It asks every host, so it runs only when the user says so.
import { useRef, useState } from "preact/hooks";
import { control } from "../api/client";
import { useQuery } from "../api/query";
import { Card } from "../components/card";
import { Page } from "../components/page";
import { Empty, Loaded } from "../components/states";
import { Badge, chips, Message, type Status, Time } from "../components/values";
import { count } from "../format";
import { type DoctorReply, FindingLevel } from "../gen/api_pb";
import { Name } from "./listings";
import { UNKNOWN } from "./status";

const LEVELS: Partial<Record<FindingLevel, Status>> = {
  [FindingLevel.INFO]: ["info", "Note"],
  [FindingLevel.WARNING]: ["warn", "Warning"],
  [FindingLevel.ERROR]: ["bad", "Error"],
};

function Findings({ findings }: DoctorReply) {
  if (!findings.length) return <Empty title="Nothing is wrong" />;
  return (
    <ul class="feed">
      {findings.map(({ level, check, where, message, advice }) => {
        const status = LEVELS[level] ?? UNKNOWN;
        return (
          <li key={`${where}/${message}`} class={`marked ${status[0]}`}>
            <div>
              <Name text={`${where}: ${check}`} /> <Badge status={status} />
              <div>
                <Message text={message} />
              </div>
              <div class="note">
                <Message text={advice} />
              </div>
            </div>
          </li>
        );
      })}
    </ul>
  );
}

export function DoctorView() {
  const [round, setRound] = useState(0);
  const last = useRef<{ round: number; reply: DoctorReply; unixMs: number } | undefined>(undefined);
  const report = useQuery(
    async (signal) => {
      if (last.current?.round !== round)
        last.current = { round, reply: await control.doctor({}, { signal }), unixMs: Date.now() };
      return last.current;
    },
    [round],
  );
  const { reply, unixMs } = report.data ?? {};
  return (
    <Page
      title="Doctor"
      about={
        reply ? (
          <>
            {reply.hostsAnswered.length} of {count(reply.hostsAsked.length, "host")} answered <Time unixMs={unixMs} />
          </>
        ) : (
          !report.error && "Asking every host…"
        )
      }
      actions={
        <button type="button" class="button" disabled={!reply} onClick={() => setRound(round + 1)}>
          Check again
        </button>
      }
    >
      <Card title="Findings" flush>
        <Loaded query={report}>{(data) => <Findings {...data.reply} />}</Loaded>
      </Card>
      {reply && (
        <Card title="What was checked">{chips(Object.fromEntries(reply.checks.map((check) => [check, ""])))}</Card>
      )}
    </Page>
  );
}

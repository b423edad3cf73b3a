// The cluster's problems, each with its causes and the next step, as `fairway why` has them.
import { control, inTenant } from "../api/client";
import { scope } from "../api/live";
import { useQuery } from "../api/query";
import { Message, type Tone } from "../components/values";
import { count } from "../format";
import { type CurrentProblem, HealthState, type Summary } from "../gen/api_pb";
import { links } from "../links";
import { HEALTH } from "./status";

const SHOWN_MAX = 5;
const POLL_MS = 5000;

type Subject = Pick<CurrentProblem, "tenant" | "app" | "subject" | "subjectKind" | "subjectId">;
export type Stated = Subject & Pick<CurrentProblem, "reason" | "advice" | "causes">;

export function problemUrl({ tenant, app, subject, subjectKind, subjectId }: Subject): string {
  if (subjectKind === "node") return links.host(subject);
  if (subjectKind === "service") return links.service(tenant, app, subject.slice(subject.lastIndexOf("/") + 1));
  if (subjectKind === "volume") return links.volume(subjectId);
  if (subjectKind === "maintenance") return links.maintenance(subjectId);
  return subjectKind === "certificate" ? `/routes?${new URLSearchParams({ search: subject })}` : "/doctor";
}

function Reason({ problem, named }: { problem: Stated; named: boolean }) {
  return (
    <>
      {named && (
        <>
          <a href={problemUrl(problem)}>{problem.subject}</a>:{" "}
        </>
      )}
      <Message text={problem.reason} />
    </>
  );
}

/** The advice is that for the root cause. `named` puts the subject first. */
export function Explanation({ problem, named = false }: { problem: Stated; named?: boolean }) {
  const advice = [problem, ...problem.causes]
    .map((each) => each.advice)
    .filter(Boolean)
    .at(-1);
  return (
    <div class="explanation">
      <p>
        <Reason problem={problem} named={named} />
      </p>
      {problem.causes.map((cause) => (
        <p key={`${cause.subjectId}/${cause.name}`} class="cause">
          because <Reason problem={cause} named={cause.subjectId !== problem.subjectId} />
        </p>
      ))}
      {advice && (
        <p>
          <strong>What to do:</strong> <Message text={advice} />
        </p>
      )}
    </div>
  );
}

export function ProblemNotice({ text, tone = "warn" }: { text: string; tone?: Tone }) {
  return text ? (
    <p class={`notice problem ${tone}`}>
      <Message text={text} />
    </p>
  ) : null;
}

/** Leaves out tasks that are only starting, and each problem that is told as the cause of another. */
function effects(problems: CurrentProblem[]): CurrentProblem[] {
  const key = ({ subjectId, name }: CurrentProblem) => `${subjectId}/${name}`;
  const real = problems.filter(({ state }) => state !== HealthState.STARTING);
  const told = new Set(real.flatMap(({ causes }) => causes.map(key)));
  return real.filter((problem) => !told.has(key(problem)));
}

function Explained({ of: { id, problem, state } }: { of: Summary }) {
  const { data, error } = useQuery(
    (signal) => control.listProblems({ target: id }, inTenant(scope.value, signal)),
    [id],
    {
      everyMs: POLL_MS,
      version: problem,
    },
  );
  const problems = effects((!error && data?.problems) || []);
  if (!problems.length) return <ProblemNotice text={problem} tone={HEALTH[state]?.[0]} />;
  return (
    <section class="stack" aria-label="Problems">
      {problems.slice(0, SHOWN_MAX).map((each) => (
        <div key={`${each.subjectId}/${each.name}`} class={`notice problem ${HEALTH[each.state]?.[0] ?? "warn"}`}>
          <Explanation problem={each} named={each.subjectId !== id} />
        </div>
      ))}
      {problems.length > SHOWN_MAX && <p class="muted">And {count(problems.length - SHOWN_MAX, "more problem")}.</p>}
    </section>
  );
}

/** Those of a host, app, service or volume. The leader is asked only while its row has one. */
export function Problems({ of }: { of: Summary }) {
  return of.problem ? <Explained of={of} /> : null;
}

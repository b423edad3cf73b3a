// The cluster's problems, each with its causes and the next step, as `fairway why` has them.
import type { ComponentChildren } from "preact";
import { control, inTenant } from "../api/client";
import { scope } from "../api/live";
import { useQuery } from "../api/query";
import { Message, type Tone } from "../components/values";
import { count } from "../format";
import { type CurrentProblem, HealthState, type Summary } from "../gen/api_pb";
import { links } from "../links";
import { beneath, type CauseGroup, groupByCause, problemKey, type Stated, type Subject } from "./cause-groups";
import { HEALTH } from "./status";

const SHOWN_MAX = 5;
const POLL_MS = 5000;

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
        <p key={problemKey(cause)} class="cause">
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

/** Lists what a cause affects, beneath that cause. */
export function Affected({ children }: { children: ComponentChildren[] }) {
  return children.length ? (
    <section class="affected">
      <strong>Affects</strong>
      {children}
    </section>
  ) : null;
}

export function ProblemNotice({ text, tone = "warn" }: { text: string; tone?: Tone }) {
  return text ? (
    <p class={`notice problem ${tone}`}>
      <Message text={text} />
    </p>
  ) : null;
}

/** Leaves out tasks that are only starting, and each problem that is shown as the cause of another. */
function effects(problems: CurrentProblem[]): CurrentProblem[] {
  const real = problems.filter(({ state }) => state !== HealthState.STARTING);
  const causes = new Set(real.flatMap((problem) => problem.causes.map(problemKey)));
  return real.filter((problem) => !causes.has(problemKey(problem)));
}

/** Shows a single problem with its causes, or several problems beneath the cause that they share. */
function Notice({ group: { root, head, affected }, pageId }: { group: CauseGroup<Stated>; pageId: string }) {
  const problems = head ? [head, ...affected] : affected;
  const first = problems.length === 1 ? (problems[0] ?? root) : (head ?? root);
  const worst = Math.max(...problems.map(({ state }) => state)) as HealthState;
  return (
    <div class={`notice problem ${HEALTH[worst]?.[0] ?? "warn"}`}>
      <Explanation problem={first} named={first.subjectId !== pageId} />
      <Affected>
        {affected
          .filter((problem) => problem !== first)
          .map((problem) => (
            <Explanation key={problemKey(problem)} problem={beneath(root, problem)} named />
          ))}
      </Affected>
    </div>
  );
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
  const groups = groupByCause<Stated>(effects((!error && data?.problems) || []), (each) => each);
  if (!groups.length) return <ProblemNotice text={problem} tone={HEALTH[state]?.[0]} />;
  return (
    <section class="stack" aria-label="Problems">
      {groups.slice(0, SHOWN_MAX).map((group) => (
        <Notice key={problemKey(group.root)} group={group} pageId={id} />
      ))}
      {groups.length > SHOWN_MAX && <p class="muted">And {count(groups.length - SHOWN_MAX, "more problem")}.</p>}
    </section>
  );
}

/** Those of a host, app, service or volume. The leader is asked only while its row has one. */
export function Problems({ of }: { of: Summary }) {
  return of.problem ? <Explained of={of} /> : null;
}

// Gathers problems under their root cause, so that a cause and its advice appear once.
import type { CurrentProblem } from "../gen/api_pb";

export type Subject = Pick<CurrentProblem, "tenant" | "app" | "subject" | "subjectKind" | "subjectId">;
export type Stated = Subject & Pick<CurrentProblem, "name" | "state" | "reason" | "advice" | "causes">;

export interface CauseGroup<T> {
  root: Stated;
  /** The entry about the root cause's own subject, if the list has one. */
  head?: T;
  /** The entries about other subjects. */
  affected: T[];
}

export const problemKey = ({ subjectId, name }: Stated) => `${subjectId}/${name}`;

/** Returns the groups in the order of their first entries. */
export function groupByCause<T>(entries: T[], problemOf: (entry: T) => Stated): CauseGroup<T>[] {
  const groups = new Map<string, CauseGroup<T>>();
  for (const entry of entries) {
    const problem = problemOf(entry);
    const root = problem.causes.at(-1) ?? problem;
    const group = groups.get(problemKey(root)) ?? { root, affected: [] };
    groups.set(problemKey(root), group);
    if (problem.subjectId === root.subjectId && !group.head) group.head = entry;
    else group.affected.push(entry);
  }
  return [...groups.values()];
}

/** Returns the problem without what its group's head already says. It keeps its advice only if the root has none. */
export function beneath(root: Stated, problem: Stated): Stated {
  const causes = problem.causes.filter(({ subjectId }) => subjectId !== root.subjectId);
  if (!root.advice) return { ...problem, causes };
  return { ...problem, advice: "", causes: causes.map((cause) => ({ ...cause, advice: "" })) };
}

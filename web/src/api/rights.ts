// What the user may do. The cluster decides; the page only leaves out what would be refused.
import { control } from "./client";
import { keyOf, useQuery } from "./query";

const KEPT_MS = 60_000;
const answers = new Map<string, Promise<boolean>>();

export interface Right {
  /** A method of Control, or a verb such as "admin". */
  action: string;
  tenant?: string;
  object?: string;
}

function may(right: Right): Promise<boolean> {
  const key = keyOf(right);
  let answer = answers.get(key);
  if (!answer) {
    answer = control.checkAccess(right).then(({ allowed }) => allowed);
    answers.set(key, answer);
    const forget = () => answers.delete(key);
    answer.then(() => setTimeout(forget, KEPT_MS), forget);
  }
  return answer;
}

/** Undefined until the cluster has answered. */
export function useMay(right: Right): boolean | undefined {
  return useQuery(() => may(right), [right], { everyMs: KEPT_MS }).data;
}

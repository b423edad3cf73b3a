// The states of objects, as a colour and a word.
import type { Row } from "../components/table";
import type { Status } from "../components/values";
import {
  Availability,
  DesiredState,
  Health,
  HealthState,
  JobRun_Outcome,
  NodeState,
  Rollout_State,
  ServiceKind,
  type ServiceSummary,
  TaskState,
} from "../gen/api_pb";

export const UNKNOWN: Status = ["idle", "Unknown"];

/** The cluster says how an object is. Only a healthy one gets a word from the page, for what it is doing. */
export const HEALTH: Partial<Record<HealthState, Status>> = {
  [HealthState.WARNING]: ["warn", "Warning"],
  [HealthState.STARTING]: ["info", "Starting"],
  [HealthState.DEGRADED]: ["warn", "Degraded"],
  [HealthState.DOWN]: ["bad", "Down"],
};

/** A voter of an older release sends a problem without a state. */
function healthOf(state: HealthState, problem: string): Status | undefined {
  return HEALTH[state] ?? (problem ? ["warn", "Problem"] : undefined);
}

export function hostStatus({ its, state, problem }: Row<"node">): Status {
  if (its.state === NodeState.DOWN) return ["bad", "Down"];
  if (its.state === NodeState.SILENT) return ["warn", "Silent"];
  if (its.state !== NodeState.READY) return ["idle", "Joining"];
  if (its.availability === Availability.DRAINING) return ["info", its.taskCount ? "Draining" : "Drained"];
  if (its.availability === Availability.CORDONED) return ["info", "Cordoned"];
  return healthOf(state, problem) ?? ["ok", "Ready"];
}

export function appStatus({ its, state, problem }: Row<"appSummary">): Status {
  return healthOf(state, problem) ?? (its.wanted || its.jobCount ? ["ok", "Healthy"] : ["idle", "Stopped"]);
}

export const ROLLOUTS: Partial<Record<Rollout_State, Status>> = {
  [Rollout_State.GOING]: ["info", "Updating"],
  [Rollout_State.PAUSED]: ["warn", "Paused"],
  [Rollout_State.FAILED]: ["bad", "Rollout failed"],
  [Rollout_State.WAITING]: ["info", "Awaits promotion"],
};

export function isJob(kind: ServiceKind): boolean {
  return kind === ServiceKind.JOB || kind === ServiceKind.GLOBAL_JOB;
}

/** Whether all of its tasks have exited for good with success, as those of a migration do. */
export function isCompleted({ wanted, completed }: ServiceSummary): boolean {
  return !wanted && completed > 0;
}

export function serviceStatus({ its, state, problem }: Row<"service">): Status {
  if (its.removing) return ["idle", "Removing"];
  const [health, rollout] = [healthOf(state, problem), ROLLOUTS[its.rollout]];
  const known = state >= HealthState.DEGRADED ? health : (rollout ?? health);
  if (known) return known;
  if (isJob(its.kind)) {
    if (its.running) return ["info", "Running"];
    if (its.lastRun === JobRun_Outcome.FAILED) return ["bad", "Failed"];
    return its.lastRun === JobRun_Outcome.SUCCEEDED ? ["ok", "Succeeded"] : ["idle", "Waiting"];
  }
  if (isCompleted(its)) return ["ok", "Completed"];
  return its.wanted ? ["ok", "Healthy"] : ["idle", "Stopped"];
}

export const TASKS: Partial<Record<TaskState, Status>> = {
  [TaskState.PENDING]: ["warn", "Pending"],
  [TaskState.ASSIGNED]: ["info", "Assigned"],
  [TaskState.PREPARING]: ["info", "Preparing"],
  [TaskState.STARTING]: ["info", "Starting"],
  [TaskState.RUNNING]: ["ok", "Running"],
  [TaskState.STOPPING]: ["idle", "Stopping"],
  [TaskState.EXITED]: ["idle", "Exited"],
  [TaskState.FAILED]: ["bad", "Failed"],
  [TaskState.LOST]: ["bad", "Lost"],
};

export function taskStatus({ its: task, problem }: Row<"task">): Status {
  if (task.state === TaskState.RUNNING) {
    if (task.desired === DesiredState.STOPPED) return ["idle", "Stopping"];
    if (task.health === Health.UNHEALTHY) return ["bad", "Unhealthy"];
    if (!task.ready) return ["warn", task.role ? `Not ready (${task.role})` : "Not ready"];
    if (task.role) return ["ok", `Running (${task.role})`];
  }
  if (task.state === TaskState.EXITED && task.exitCode) return [problem ? "warn" : "idle", `Exited (${task.exitCode})`];
  return TASKS[task.state] ?? UNKNOWN;
}

export function volumeStatus({ its, state, problem }: Row<"volume">): Status {
  if (its.removing) return ["idle", "Removing"];
  return (
    healthOf(state, problem) ?? (its.moving ? ["info", "Moving"] : its.node ? ["ok", "Ready"] : ["idle", "Unused"])
  );
}

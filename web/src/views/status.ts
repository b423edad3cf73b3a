// The states of objects, as a colour and a word.
import type { Row } from "../components/table";
import type { Status } from "../components/values";
import {
  Availability,
  DesiredState,
  Health,
  JobRun_Outcome,
  NodeState,
  type NodeSummary,
  Rollout_State,
  ServiceKind,
  TaskState,
} from "../gen/api_pb";

export const UNKNOWN: Status = ["idle", "Unknown"];

export function hostStatus({ its, problem }: { its: NodeSummary; problem: string }): Status {
  if (its.state === NodeState.DOWN) return ["bad", "Down"];
  if (its.state === NodeState.SILENT) return ["warn", "Silent"];
  if (its.state !== NodeState.READY) return ["idle", "Joining"];
  if (its.availability === Availability.DRAINING) return ["info", its.taskCount ? "Draining" : "Drained"];
  if (its.availability === Availability.CORDONED) return ["info", "Cordoned"];
  return problem ? ["warn", "Degraded"] : ["ok", "Ready"];
}

export function appStatus({ its, problem }: Row<"appSummary">): Status {
  if (problem) return its.wanted && !its.ready ? ["bad", "Down"] : ["warn", "Degraded"];
  if (its.ready < its.wanted) return ["info", "Starting"];
  return its.wanted || its.jobCount ? ["ok", "Healthy"] : ["idle", "Stopped"];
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

export function serviceStatus({ its, problem }: Row<"service">): Status {
  if (its.removing) return ["idle", "Removing"];
  if (isJob(its.kind)) {
    if (its.running) return ["info", "Running"];
    if (its.lastRun === JobRun_Outcome.FAILED) return ["bad", "Failed"];
    return its.lastRun === JobRun_Outcome.SUCCEEDED ? ["ok", "Succeeded"] : ["idle", "Waiting"];
  }
  if (problem && its.wanted && !its.ready) return ["bad", "Down"];
  const rollout = ROLLOUTS[its.rollout];
  if (rollout) return rollout;
  if (problem) return ["warn", "Degraded"];
  if (its.ready < its.wanted) return ["info", "Starting"];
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
    if (!task.ready) return ["warn", "Not ready"];
  }
  if (task.state === TaskState.EXITED && task.exitCode) return [problem ? "warn" : "idle", `Exited (${task.exitCode})`];
  return TASKS[task.state] ?? UNKNOWN;
}

export function volumeStatus({ its, problem }: Row<"volume">): Status {
  if (its.removing) return ["idle", "Removing"];
  if (problem) return ["warn", "Degraded"];
  if (its.moving) return ["info", "Moving"];
  return its.node ? ["ok", "Ready"] : ["idle", "Unused"];
}

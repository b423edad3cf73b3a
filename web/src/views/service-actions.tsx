// What can be done to a service.
import { control, inTenant } from "../api/client";
import { Action } from "../components/action";
import type { Row } from "../components/table";
import { count } from "../format";
import { Rollout_State, SteerRolloutRequest_Action as Steer } from "../gen/api_pb";
import { fullName } from "./listings";
import { ROLLOUTS } from "./status";

type Props = { service: Row<"service"> };

const rightTo = (action: string, { tenant, app }: Row<"service">) => ({ action, tenant, object: app });

async function steer(
  { id, tenant }: Row<"service">,
  action: Steer,
  more: { toRevision?: bigint; allSteps?: boolean } = {},
) {
  const { message, warnings } = await control.steerRollout({ service: id, action, ...more }, inTenant(tenant));
  return [message, ...warnings].join("\n");
}

export function Scale({ service }: Props) {
  const name = fullName(service);
  const run = async (field: (name: string) => string) => {
    const replicas = Number(field("replicas"));
    const { warnings } = await control.scaleService({ service: service.id, replicas }, inTenant(service.tenant));
    return [`Scaling ${name} to ${count(replicas, "task")}.`, ...warnings].join("\n");
  };
  return (
    <Action label="Scale" right={rightTo("ScaleService", service)} question={`Scale ${name}?`} run={run}>
      <p>It is set to {count(service.its.wanted, "replica")}. To make the change last, also edit the Compose file.</p>
      <label class="field">
        Replicas{" "}
        <input name="replicas" type="number" min={0} max={2 ** 32 - 1} required defaultValue={service.its.wanted} />
      </label>
    </Action>
  );
}

export function Restart({ service }: Props) {
  const run = () =>
    control.restartTasks({ target: service.id }, inTenant(service.tenant)).then(({ message }) => message);
  return (
    <Action
      label="Restart"
      danger
      right={rightTo("RestartTasks", service)}
      question={`Restart ${fullName(service)}?`}
      run={run}
    >
      <p>A rollout replaces all of its tasks with new ones of the same version.</p>
    </Action>
  );
}

/** To `revision`, or to the last one that worked. */
export function RollBack({ service, revision }: Props & { revision?: bigint }) {
  const run = () => steer(service, Steer.ROLL_BACK, { toRevision: revision });
  return (
    <Action
      label="Roll back"
      danger
      look={revision ? "small" : undefined}
      right={rightTo("SteerRollout", service)}
      question={`Roll back ${fullName(service)}?`}
      run={run}
    >
      <p>
        Its tasks go back to {revision ? `revision ${revision}` : "the last revision that worked"}. Data in volumes stay
        as they are, and the next deploy applies the Compose file again.
      </p>
    </Action>
  );
}

/** Steers a rollout that is under way. */
export function RolloutActions({ service, look }: Props & { look?: "small" }) {
  const state = service.its.rollout;
  const name = fullName(service);
  const shared = { right: rightTo("SteerRollout", service), look };
  if (!ROLLOUTS[state]) return null;
  return (
    <>
      {state === Rollout_State.WAITING && (
        <Action
          {...shared}
          look={look ?? "primary"}
          label="Promote"
          question={`Promote ${name}?`}
          run={(field) => steer(service, Steer.PROMOTE, { allSteps: field("all") !== "" })}
        >
          <p>The rollout goes on to its next step.</p>
          <label>
            <input type="checkbox" name="all" /> Skip the remaining steps and update all tasks
          </label>
        </Action>
      )}
      {state === Rollout_State.GOING && (
        <Action
          {...shared}
          label="Pause"
          question={`Pause the rollout of ${name}?`}
          run={() => steer(service, Steer.PAUSE)}
        >
          <p>No further task is replaced until you resume it.</p>
        </Action>
      )}
      {(state === Rollout_State.PAUSED || state === Rollout_State.FAILED) && (
        <Action
          {...shared}
          label="Resume"
          question={`Resume the rollout of ${name}?`}
          run={() => steer(service, Steer.RESUME)}
        >
          <p>It goes on replacing tasks.</p>
        </Action>
      )}
      <Action
        {...shared}
        danger
        label="Abort"
        question={`Abort the rollout of ${name}?`}
        run={() => steer(service, Steer.ABORT)}
      >
        <p>The tasks that it has updated are rolled back.</p>
      </Action>
    </>
  );
}

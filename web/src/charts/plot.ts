// The options of uPlot for one chart, in the colours of the current theme.
import type uPlot from "uplot";
import { clock, day, type Unit } from "./units";

export const COLOURS = 6;
export const HEIGHT_PX = 150;
const DAY_S = 86400;

export interface Curve {
  name: string;
  /** From 1 to COLOURS; a limit has its own. */
  colour: number;
  /** null is a gap. */
  values: (number | null)[];
  look: "area" | "line" | "faint" | "limit";
}

/** A point between two gaps has no line to show it. */
function lonePoints(plot: uPlot, series: number): number[] | null {
  const values = Array.from(plot.data[series] ?? []);
  const lone = values.flatMap((value, at) =>
    value != null && values[at - 1] == null && values[at + 1] == null ? [at] : [],
  );
  return lone.length ? lone : null;
}

export function options(width: number, curves: Curve[], unit: Unit, point: (at: number | null) => void): uPlot.Options {
  const style = getComputedStyle(document.documentElement);
  const variable = (name: string) => style.getPropertyValue(name).trim();
  const axis = { stroke: variable("--muted"), font: `11px ${variable("--font")}`, ticks: { show: false } };
  return {
    width,
    height: HEIGHT_PX,
    padding: [8, 22, 0, 0],
    legend: { show: false },
    cursor: { y: false, drag: { x: false, y: false } },
    hooks: { setCursor: [(plot) => point(plot.cursor.idx ?? null)] },
    scales: { y: { range: (_, _low, high) => [0, Math.max((high ?? 0) * 1.08, unit.top)] } },
    axes: [
      {
        ...axis,
        size: 26,
        space: 80,
        grid: { show: false },
        values: (_, splits, _axis, _space, step) =>
          splits.map((at) => (step >= DAY_S || clock(at) === clock(midnight(at)) ? day(at) : clock(at))),
      },
      {
        ...axis,
        size: 68,
        space: 28,
        grid: { stroke: variable("--border"), width: 1 },
        values: (_, splits) => splits.map((value) => unit.text(value)),
        ...(unit.steps && { incrs: unit.steps }),
      },
    ],
    series: [
      {},
      ...curves.map(({ colour, look }) => {
        if (look === "limit") return { stroke: variable("--text"), width: 1, dash: [6, 4], points: { show: false } };
        const solid = variable(`--series-${colour}`);
        const stroke = look === "faint" ? `${solid}66` : solid;
        return {
          stroke,
          width: look === "faint" ? 1 : 1.5,
          fill: look === "area" ? `${solid}22` : undefined,
          points: { show: false, filter: lonePoints, size: 4, fill: stroke },
        };
      }),
    ],
  };
}

function midnight(unixSeconds: number): number {
  return new Date(unixSeconds * 1000).setHours(0, 0, 0, 0) / 1000;
}

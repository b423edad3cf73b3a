// One metric over time. The legend shows the values under the pointer, or at the place chosen with the arrow keys.
import { useEffect, useLayoutEffect, useRef, useState } from "preact/hooks";
import uPlot from "uplot";
import "uplot/dist/uPlot.min.css";
import { dateTime } from "../format";
import { useStore } from "../store";
import { theme } from "../theme";
import { type Curve, HEIGHT_PX, options } from "./plot";
import type { Unit } from "./units";

interface Props {
  title: string;
  /** Unix seconds. */
  times: number[];
  curves: Curve[];
  unit: Unit;
  /** How many curves were left out. */
  hidden: number;
}

export function Chart({ title, times, curves, unit, hidden }: Props) {
  const box = useRef<HTMLDivElement>(null);
  const plot = useRef<uPlot | undefined>(undefined);
  const [pointed, point] = useState<number | null>(null);
  const data: uPlot.AlignedData = [times, ...curves.map((curve) => curve.values)];
  const looks = curves.map((curve) => curve.look + curve.colour).join();

  useLayoutEffect(() => {
    const element = box.current;
    if (!element) return;
    const made = new uPlot(options(element.clientWidth, curves, unit, point), data, element);
    const resizing = new ResizeObserver(() => made.setSize({ width: element.clientWidth, height: HEIGHT_PX }));
    resizing.observe(element);
    plot.current = made;
    return () => {
      resizing.disconnect();
      made.destroy();
    };
  }, [useStore(theme), looks, unit]);
  useEffect(() => plot.current?.setData(data), [times, curves]);

  const latest = curves
    .filter(({ look }) => look !== "limit")
    .reduce((last, { values }) => Math.max(last, values.map((v) => v !== null).lastIndexOf(true)), 0);
  const at = Math.min(pointed ?? latest, times.length - 1);
  const moment = dateTime((times[at] ?? 0) * 1000);
  const text = ({ values }: Curve) => {
    const value = values[at];
    return value == null ? "no data" : unit.text(value);
  };
  const moveTo = (index: number | null) => {
    const left = index === null ? -10 : (plot.current?.valToPos(times[index] ?? 0, "x") ?? 0);
    plot.current?.setCursor({ left, top: 0 });
    point(index);
  };

  return (
    <figure class="chart">
      <figcaption>
        <strong>{title}</strong>
        <span class="muted">{moment}</span>
      </figcaption>
      <div class="chart-plot" ref={box} aria-hidden="true" />
      <input
        type="range"
        class="visually-hidden"
        aria-label={`${title}: time`}
        aria-valuetext={`${moment}: ${curves.map((curve) => `${curve.name} ${text(curve)}`).join(", ")}`}
        min={0}
        max={times.length - 1}
        value={at}
        onInput={(event) => moveTo(event.currentTarget.valueAsNumber)}
        onBlur={() => moveTo(null)}
      />
      <ul class="chart-legend">
        {curves.map((curve) => (
          <li key={curve.name}>
            <span class={`chart-swatch colour-${curve.colour} ${curve.look}`} />
            <span class="muted">{curve.name}</span> {text(curve)}
          </li>
        ))}
        {hidden > 0 && <li class="muted">and {hidden} with lower peaks</li>}
      </ul>
    </figure>
  );
}

// Done jobs, failed jobs and retried attempts over time, as stacked bars. Failures stand on the axis, where a few still show.
import { useState } from "preact/hooks";
import { count, sum, time } from "../format";
import type { Timeline } from "../types";

const HEIGHT = 100;
const LOWEST_BAR = 3;

export interface OutcomeSeries {
  done: number[];
  failed: number[];
  retried: number[];
  /** False if there may be more retried attempts. */
  complete: boolean;
}

export function Outcomes({ title, timeline, series }: { title: string; timeline: Timeline; series: OutcomeSeries }) {
  const [pointed, point] = useState<number | null>(null);
  const { done, failed, retried, complete } = series;
  const hasRetries = sum(retried) > 0;
  const peak = Math.max(...done.map((each, at) => each + failed[at]! + retried[at]!));
  const height = (jobs: number): number => (jobs ? Math.max((jobs / peak) * (HEIGHT - 2 * LOWEST_BAR), LOWEST_BAR) : 0);
  const shown = (values: number[]): string => count(pointed === null ? sum(values) : values[pointed]!);
  const startOf = (at: number): string => time(timeline.startTimestamp + at * timeline.step * 1000);

  return (
    <figure class="plot outcomes">
      <figcaption>
        <span class="title">{title}</span>
        <span class="legend" aria-hidden="true">
          <span>
            <i class="swatch out" />
            done <b>{shown(done)}</b>
          </span>
          {hasRetries && (
            <span>
              <i class="swatch retry" />
              retried{" "}
              <b>
                {shown(retried)}
                {!complete && "+"}
              </b>
            </span>
          )}
          <span>
            <i class="swatch wrong" />
            failed <b>{shown(failed)}</b>
          </span>
        </span>
      </figcaption>
      <svg viewBox={`0 0 ${done.length} ${HEIGHT}`} preserveAspectRatio="none" role="img" aria-label={`${title}: ${count(sum(done))} done, ${count(sum(failed))} failed${hasRetries ? `, ${count(sum(retried))} retried` : ""}`} onMouseLeave={() => point(null)}>
        {done.map((each, at) => (
          <g key={at} onMouseEnter={() => point(at)}>
            <rect class="slot" x={at} width={1} height={HEIGHT} />
            <rect class="done" x={at + 0.1} width={0.8} y={HEIGHT - height(failed[at]!) - height(retried[at]!) - height(each)} height={height(each)} />
            <rect class="retried" x={at + 0.1} width={0.8} y={HEIGHT - height(failed[at]!) - height(retried[at]!)} height={height(retried[at]!)} />
            <rect class="failed" x={at + 0.1} width={0.8} y={HEIGHT - height(failed[at]!)} height={height(failed[at]!)} />
          </g>
        ))}
      </svg>
      <div class="axis" aria-hidden="true">
        <span>{startOf(0)}</span>
        <span>{pointed === null ? `highest bar: ${count(peak)}` : `from ${startOf(pointed)}`}</span>
        <span>now</span>
      </div>
    </figure>
  );
}

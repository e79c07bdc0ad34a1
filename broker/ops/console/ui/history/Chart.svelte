<!-- @component Lines over time. The legend shows the latest values, or those under the pointer. -->
<script lang="ts">
  import { untrack } from "svelte";
  import uPlot from "uplot";
  import "uplot/dist/uPlot.min.css";
  import { ABSENT, compact, time } from "../lib/format";
  import { preferences } from "../lib/preferences.svelte";
  import type { Line } from "./history.svelte";

  interface Props {
    label: string;
    /** In milliseconds. */
    times?: number[];
    /** Their number and colours must not change. */
    lines: Line[];
    format: (value: number) => string;
    /** The values are whole numbers. */
    whole?: boolean;
    height?: number;
  }

  const { label, times = [], lines, format, whole = false, height = 170 }: Props = $props();
  const WHOLE_STEPS = Array.from({ length: 16 }, (_, power) => [1, 2, 5].map((digit) => digit * 10 ** power)).flat();
  let width = $state(0);
  let hovered = $state<number | null>();

  const legend = (value?: number | null) => (typeof value === "number" ? format(value) : ABSENT);

  const axis = { stroke: "#7b8899", font: "11px Inter, system-ui, sans-serif", ticks: { show: false } };
  const options = (): uPlot.Options => ({
    width,
    height,
    padding: [null, 36, null, null],
    legend: { show: false },
    cursor: { y: false, drag: { x: false } },
    scales: {
      x: { range: (_, min, max) => [Math.min(min, max - 60), max] },
      y: { range: (_, __, max) => [0, Math.max(max * 1.15, 1)] },
    },
    axes: [
      {
        ...axis,
        size: 28,
        space: 90,
        grid: { show: false },
        values: (_, ticks) => ticks.map((tick) => time(tick * 1000).slice(11, 19)),
      },
      {
        ...axis,
        ...(whole && { incrs: WHOLE_STEPS }),
        size: 46,
        space: 24,
        grid: { stroke: "#7b889926", width: 1 },
        values: (_, ticks) => ticks.map(compact),
      },
    ],
    series: [
      {},
      ...lines.map(({ color }) => ({
        stroke: color,
        fill: `${color}0a`,
        width: 1.75,
        points: { show: false },
        paths: uPlot.paths.spline?.(),
      })),
    ],
    hooks: { setCursor: [(plot) => (hovered = plot.cursor.idx)] },
  });

  function draw(element: HTMLElement) {
    const plot = untrack(() => new uPlot(options(), undefined, element));
    $effect(() => plot.setSize({ width, height }));
    $effect(() => {
      void preferences.utc;
      plot.setData([times.map((ms) => ms / 1000), ...lines.map(({ values = [] }) => values)]);
    });
    return () => plot.destroy();
  }
</script>

<div class="plot" bind:clientWidth={width} style:height="{height}px">
  {#if times.length > 1 && width}<div role="img" aria-label={label} {@attach draw}></div>{:else}<small>
      No history yet
    </small>{/if}
</div>
<ul>
  {#each lines as { name, color, values } (name)}
    <li style:border-color={color}>
      <small>{name}</small>
      {times.length > 1 ? legend(values?.at(hovered ?? -1)) : ABSENT}
    </li>
  {/each}
</ul>

<style>
  .plot {
    display: grid;
    place-content: center;
    overflow: hidden;
  }
  ul {
    display: flex;
    padding: 4px 16px 14px;
  }
  li {
    display: grid;
    flex: 1;
    padding-left: 8px;
    border-left: 3px solid;
    line-height: 1.25;
    font-weight: 500;
    font-variant-numeric: tabular-nums;
  }
</style>

<script lang="ts">
  import { untrack } from "svelte";
  import uPlot from "uplot";
  import "uplot/dist/uPlot.min.css";
  import { compact, perSecond, time } from "../lib/format";
  import { preferences } from "../lib/preferences.svelte";
  import { PROTOCOLS } from "../lib/protocols";
  import type { Counter, Sample } from "./monitor.svelte";

  const { samples, counter }: { samples: Sample[]; counter: Counter } = $props();
  const height = 170;
  const MAX_GAP_SECONDS = 30;
  const protocols = Object.values(PROTOCOLS);
  let width = $state(0);
  let hovered = $state<number | null>();

  // An empty point breaks the lines where nothing was sampled.
  const points = $derived(
    samples.flatMap((sample, index) => {
      const point = { time: sample.time, rates: sample[counter] };
      const gap = sample.time - (samples[index - 1] ?? sample).time;
      return gap > MAX_GAP_SECONDS ? [{ time: sample.time - 1, rates: [] }, point] : [point];
    }),
  );

  const axis = { stroke: "#7b8899", font: "11px Inter, system-ui, sans-serif", ticks: { show: false } };
  const options = (): uPlot.Options => ({
    width,
    height,
    legend: { show: false },
    cursor: { y: false, drag: { x: false } },
    scales: {
      x: { range: (_, min, max) => [Math.min(min, max - 20), max] },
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
      { ...axis, size: 46, grid: { stroke: "#7b889926", width: 1 }, values: (_, ticks) => ticks.map(compact) },
    ],
    series: [
      {},
      ...protocols.map(({ color }) => ({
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
      plot.setData([
        points.map((point) => point.time),
        ...protocols.map((_, index) => points.map((point) => point.rates[index] ?? null)),
      ]);
    });
    return () => plot.destroy();
  }
</script>

<div class="plot" bind:clientWidth={width} style:height="{height}px">
  {#if points.length > 1 && width}<div
      role="img"
      aria-label="Rate by protocol over time"
      {@attach draw}
    ></div>{:else}<small>Measuring…</small>{/if}
</div>
<ul>
  {#each protocols as { label, color }, index (label)}
    <li style:border-color={color}>
      <small>{label}</small>
      {perSecond(points.at(hovered ?? -1)?.rates[index])}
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

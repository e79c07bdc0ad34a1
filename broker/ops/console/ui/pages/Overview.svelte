<script lang="ts">
  import Card from "../components/Card.svelte";
  import Figures from "../components/Figures.svelte";
  import Heading from "../components/Heading.svelte";
  import Loaded from "../components/Loaded.svelte";
  import Notice from "../components/Notice.svelte";
  import Chart from "../history/Chart.svelte";
  import Gaps from "../history/Gaps.svelte";
  import { type Line, watchHistory } from "../history/history.svelte";
  import Period from "../history/Period.svelte";
  import { badge, type Cell } from "../lib/cells";
  import { bytes, compact, count, perSecond, sum } from "../lib/format";
  import { PROTOCOLS } from "../lib/protocols";
  import Integrity from "../overview/Integrity.svelte";
  import Nodes from "../overview/Nodes.svelte";
  import Replication from "../overview/Replication.svelte";
  import TieredStorage from "../overview/TieredStorage.svelte";
  import { getMonitor } from "../overview/monitor.svelte";

  const monitor = getMonitor();
  const CHARTS = [
    ["in", "Received from clients"],
    ["out", "Sent to clients"],
  ] as const;
  const history = watchHistory();
  let unit = $state<"messages" | "bytes">("messages");

  const linesOf = (direction: string): Line[] =>
    Object.entries(PROTOCOLS).map(([id, { label, color }]) => ({
      name: label,
      color,
      values: history.data?.rates[`${id}.${unit}_${direction}`],
    }));

  /** A partial total is only a lower bound, and says nothing if it is zero. */
  function figure(name: "connections" | "messages" | "bytes", format: (value: number) => string = count): Cell {
    const { totals, partial_totals } = monitor.overview.data ?? {};
    const value = totals?.[name] ?? 0;
    if (!partial_totals?.includes(name)) return format(value);
    const title = "A node or a leader did not answer, so its share is not counted.";
    return [value ? `≥ ${format(value)}` : "Unknown", { ...badge("partial", "warning"), title }];
  }

  function total(lines: Line[]) {
    const rate = sum(lines.map(({ values }) => values?.at(-1)));
    return unit === "bytes" ? `${bytes(rate)}/s` : `${compact(rate)} messages/s`;
  }
</script>

<Loaded resource={monitor.overview}>
  {#snippet content({ cluster, version, build_warning, totals, nodes, replication, alarms })}
    <Heading title="Overview" about="{cluster ? `Cluster ${cluster}` : 'Standalone node'} · version {version}">
      <select aria-label="Unit" bind:value={unit}>
        <option value="messages">Messages</option>
        <option value="bytes">Bytes</option>
      </select>
      <Period />
    </Heading>
    {#if build_warning}<Notice tone="muted">{build_warning}</Notice>{/if}
    {#each alarms as alarm, index (index)}<Notice tone={alarm.severity}>{alarm.message}</Notice>{/each}
    <Figures
      figures={{
        Connections: figure("connections"),
        Streams: totals.streams,
        Topics: totals.topics,
        Queues: totals.queues,
        Buckets: totals.buckets,
        "Stored messages": figure("messages"),
        "Stored data": figure("bytes", bytes),
      }}
    />
    <div class="stack tight">
      <div class="columns">
        {#each CHARTS as [direction, title] (direction)}
          {const lines = $derived(linesOf(direction))}
          {const times = $derived(history.data?.times_ms)}
          <Card {title}>
            {#snippet tools()}{#if times?.length}<span class="numeric muted">{total(lines)}</span>{/if}{/snippet}
            <Chart label="Rate by protocol over time" {times} {lines} format={perSecond} />
          </Card>
        {/each}
      </div>
      <Gaps {history} />
    </div>
    {#if nodes.length}<Nodes {nodes} />{/if}
    <Replication {replication} />
    {#if nodes.length}<Integrity {nodes} />{/if}
    <TieredStorage {nodes} {alarms} />
  {/snippet}
</Loaded>

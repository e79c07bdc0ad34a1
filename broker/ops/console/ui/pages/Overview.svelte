<script lang="ts">
  import Card from "../components/Card.svelte";
  import Figures from "../components/Figures.svelte";
  import Heading from "../components/Heading.svelte";
  import Loaded from "../components/Loaded.svelte";
  import Notice from "../components/Notice.svelte";
  import { bytes, compact, sum } from "../lib/format";
  import Chart from "../overview/Chart.svelte";
  import Nodes from "../overview/Nodes.svelte";
  import Replication from "../overview/Replication.svelte";
  import { getMonitor } from "../overview/monitor.svelte";

  const monitor = getMonitor();
  const CHARTS = [
    ["in", "Received from clients"],
    ["out", "Sent to clients"],
  ] as const;
  let seconds = $state(300);
  let unit = $state<"messages" | "bytes">("messages");
  const latest = $derived(monitor.history.at(-1));
  const samples = $derived(monitor.history.filter((sample) => latest && latest.time - sample.time <= seconds));

  const total = (rates: number[]) =>
    unit === "bytes" ? `${bytes(sum(rates))}/s` : `${compact(sum(rates))} messages/s`;
</script>

<Loaded resource={monitor.overview}>
  {#snippet content({ cluster, version, totals, nodes, replication, alarms })}
    <Heading title="Overview" about="{cluster ? `Cluster ${cluster}` : 'Standalone node'} · version {version}">
      <select aria-label="Unit" bind:value={unit}>
        <option value="messages">Messages</option>
        <option value="bytes">Bytes</option>
      </select>
      <select aria-label="Period" bind:value={seconds}>
        {#each [5, 15, 60] as minutes (minutes)}<option value={minutes * 60}>Last {minutes} minutes</option>{/each}
      </select>
    </Heading>
    {#each alarms as alarm, index (index)}<Notice tone={alarm.severity}>{alarm.message}</Notice>{/each}
    <Figures
      figures={{
        Connections: totals.connections,
        Streams: totals.streams,
        Topics: totals.topics,
        Queues: totals.queues,
        Buckets: totals.buckets,
        "Stored messages": totals.messages,
        "Stored data": bytes(totals.bytes),
      }}
    />
    <div class="columns">
      {#each CHARTS as [direction, title] (direction)}
        {const counter = $derived(`${unit}_${direction}` as const)}
        <Card {title}>
          {#snippet tools()}{#if latest}<span class="numeric muted">{total(latest[counter])}</span>{/if}{/snippet}
          <Chart {samples} {counter} />
        </Card>
      {/each}
    </div>
    <Nodes {nodes} />
    <Replication {replication} />
  {/snippet}
</Loaded>

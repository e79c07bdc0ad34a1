<!-- @component The rates and the backlog or size of a queue, topic, stream or group. -->
<script lang="ts">
  import Card from "../components/Card.svelte";
  import { count, perSecond } from "../lib/format";
  import Chart from "./Chart.svelte";
  import Gaps from "./Gaps.svelte";
  import { type HistoryKind, watchHistory } from "./history.svelte";
  import Period from "./Period.svelte";

  const { kind, name }: { kind: HistoryKind; name: string } = $props();
  const NAMES = {
    queue: ["Published", "Delivered", "Ready and unacknowledged"],
    topic: ["Produced", "Fetched", "Stored messages"],
    stream: ["Published", "Delivered", "Stored messages"],
    group: ["Produced", "Committed", "Lag"],
  } as const;
  const height = 130;
  const history = watchHistory(() => ({ kind, name }));
  const data = $derived(history.data);
  const [added, taken, backlog] = $derived(NAMES[kind]);
  // Topics and streams keep what has been read, so their size is no backlog.
  const title = $derived(kind === "topic" || kind === "stream" ? "Stored" : "Backlog");
</script>

<div class="stack tight">
  <div class="columns">
    <Card title="Rates">
      <Chart
        label="Rates over time"
        times={data?.times_ms}
        lines={[
          { name: added, color: "#2f8fea", values: data?.rates.in },
          { name: taken, color: "#16a58c", values: data?.rates.out },
        ]}
        format={perSecond}
        {height}
      />
    </Card>
    <Card {title}>
      {#snippet tools()}<span><Period /></span>{/snippet}
      <Chart
        label="{title} over time"
        times={data?.times_ms}
        lines={[{ name: backlog, color: "#ea8023", values: data?.backlog }]}
        format={count}
        whole
        {height}
      />
    </Card>
  </div>
  <Gaps {history} />
</div>

<style>
  /* Keeps both headers the same height. */
  span {
    margin-block: -4px;
  }
</style>

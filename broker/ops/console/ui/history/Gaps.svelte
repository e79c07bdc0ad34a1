<!-- @component Says why charts are incomplete, if they are. -->
<script lang="ts">
  import { nodeName, time } from "../lib/format";
  import type { Resource } from "../lib/resource.svelte";
  import type { History } from "./history.svelte";

  const { history }: { history: Resource<History> } = $props();
  /** Nodes that start together are not worth a remark. */
  const START_TOLERANCE_MS = 60_000;

  const remarks = $derived.by(() => {
    if (history.error) return [`Could not load the history. ${history.error.message}`];
    const { times_ms = [], gaps = [], missing = [] } = history.data ?? {};
    const shownFrom = (times_ms[0] ?? Infinity) + START_TOLERANCE_MS;
    return [
      ...missing.map((node) => `The history of ${nodeName(node)} is missing, because it did not answer.`),
      ...gaps.flatMap(({ node, until_ms, reason }) => {
        const [name, at] = [nodeName(node), time(until_ms).slice(11, 19)];
        if (reason === "evicted") return `Node ${name} dropped its history before ${at} to save memory.`;
        return until_ms > shownFrom ? `Node ${name} has no history from before it started at ${at}.` : [];
      }),
    ];
  });
</script>

{#if remarks.length}<small role="note">{remarks.join(" ")}</small>{/if}

<script lang="ts">
  import type { Overview } from "../api/cluster";
  import Card from "../components/Card.svelte";
  import { count, plural } from "../lib/format";

  const { replication }: Pick<Overview, "replication"> = $props();
  const STATES = [
    ["healthy", "#2fb36b"],
    ["degraded", "#eda932"],
    ["unavailable", "#e5484d"],
  ] as const;
</script>

<Card title="Replication">
  {#snippet tools()}<small>{plural(replication.groups, "Raft group")} in use</small>{/snippet}
  <div class="stack padded">
    <div class="bar">
      {#each STATES as [state, color] (state)}<span style:flex={replication[state]} style:background={color}
        ></span>{/each}
    </div>
    <ul class="row">
      {#each STATES as [state, color] (state)}<li class="row">
          <i style:background={color}></i>
          {count(replication[state])}
          {state}
        </li>{/each}
      <li class="grow"></li>
      {#if replication.under_replicated}
        <li>{plural(replication.under_replicated, "under-replicated stream")}</li>
      {/if}
      <li class="muted">Highest replica lag: {count(replication.max_lag)}</li>
    </ul>
  </div>
</Card>

<style>
  .bar {
    display: flex;
    height: 6px;
    overflow: hidden;
    border-radius: 3px;
    background: var(--line);
  }
  ul {
    gap: 4px 24px;
  }
  i {
    width: 8px;
    height: 8px;
    border-radius: 50%;
  }
</style>

<script lang="ts">
  import type { Cell } from "../lib/cells";
  import Value from "./Value.svelte";

  const { figures }: { figures: Record<string, Cell> } = $props();
</script>

<dl class="card">
  {#each Object.entries(figures) as [name, cell] (name)}
    <div>
      <dt><small>{name}</small></dt>
      <dd><Value {cell} /></dd>
    </div>
  {/each}
</dl>

<style>
  dl {
    display: flex;
    flex-wrap: wrap;
  }
  div {
    flex: 1 8rem;
    min-width: fit-content;
    padding: 12px 16px;
    box-shadow: -1px -1px var(--line);
  }
  dd {
    font-size: 1.35rem;
    font-weight: 600;
    font-variant-numeric: tabular-nums;
    letter-spacing: -0.02em;
  }
</style>

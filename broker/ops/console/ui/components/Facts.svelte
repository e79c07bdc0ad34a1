<script lang="ts">
  import type { Cell } from "../lib/cells";
  import Value from "./Value.svelte";

  /** A list of pairs may repeat a name. */
  const { facts, padded = true }: { facts: Record<string, Cell> | [string, Cell][]; padded?: boolean } = $props();
</script>

<dl class={{ padded }}>
  {#each Array.isArray(facts) ? facts : Object.entries(facts) as [name, cell], index (index)}
    <dt class="muted">{name}</dt>
    <dd><Value {cell} /></dd>
  {/each}
</dl>

<style>
  dl {
    display: grid;
    grid-template-columns: min(35%, 12rem) minmax(0, 1fr);
    gap: 8px 16px;
    overflow-wrap: anywhere;
  }
</style>

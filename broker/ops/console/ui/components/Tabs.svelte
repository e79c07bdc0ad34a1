<script lang="ts" generics="const Tab extends string">
  import type { Snippet } from "svelte";
  import { route, setParams } from "../lib/route.svelte";

  const { tabs, panel }: { tabs: [Tab, ...Tab[]]; panel: Snippet<[Tab]> } = $props();
  const current = $derived(tabs.find((tab) => tab === route.params.tab) ?? tabs[0]);
</script>

<nav class="row" aria-label="Sections">
  {#each tabs as tab (tab)}
    <button
      class="plain"
      aria-current={tab === current}
      onclick={() => setParams({ tab, search: undefined, sort: undefined, offset: undefined })}
    >
      {tab}
    </button>
  {/each}
</nav>
{@render panel(current)}

<style>
  nav {
    gap: 0 24px;
    box-shadow: inset 0 -1px var(--line);
  }
  button.plain {
    padding: 6px 0 10px;
    border-radius: 0;
    color: var(--muted);
    font-weight: 500;
    &[aria-current="true"] {
      box-shadow: inset 0 -2px var(--accent);
      color: var(--text);
    }
  }
</style>

<script lang="ts">
  import type { Snippet } from "svelte";
  import type { Tone } from "../lib/cells";
  import Icon from "./Icon.svelte";

  const { tone = "warning", children }: { tone?: Tone; children: Snippet } = $props();
</script>

<div class="notice row" role={tone === "critical" ? "alert" : "note"} style:--color="var(--{tone})">
  <Icon name={tone === "good" ? "check" : "alert"} />
  <p class="grow">{@render children()}</p>
</div>

<style>
  .notice {
    padding: 9px 14px;
    border: 1px solid color-mix(in srgb, var(--color) 28%, transparent);
    border-radius: 8px;
    background: color-mix(in srgb, var(--color) 8%, var(--surface));
    color: var(--color);
    overflow-wrap: anywhere;
  }
  :global(.card:not(form)) > .notice {
    margin: 12px 16px;
  }
</style>

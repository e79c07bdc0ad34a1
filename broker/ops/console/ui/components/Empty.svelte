<script lang="ts">
  import type { Snippet } from "svelte";
  import Icon from "./Icon.svelte";
  import type { IconName } from "./icons";

  const {
    icon = "search",
    title,
    hint,
    children,
  }: { icon?: IconName; title: string; hint?: string; children?: Snippet } = $props();
</script>

<div>
  <span><Icon name={icon} size={22} /></span>
  <h2>{title}</h2>
  {#if hint}<p class="muted">{hint}</p>{/if}
  {@render children?.()}
</div>

<style>
  div {
    display: grid;
    justify-items: center;
    gap: 6px;
    padding: 44px 24px;
    text-align: center;
  }
  span {
    display: flex;
    margin-bottom: 6px;
    padding: 11px;
    border-radius: 12px;
    background: var(--accent-soft);
    color: var(--accent);
  }
  p {
    max-width: 32rem;
    margin-bottom: 8px;
    overflow-wrap: anywhere;
    text-wrap: balance;
  }
</style>

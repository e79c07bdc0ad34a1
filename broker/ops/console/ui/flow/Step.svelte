<script lang="ts">
  import type { FlowNode } from "../api/data";
  import Icon from "../components/Icon.svelte";
  import Value from "../components/Value.svelte";
  import { protocol } from "../lib/cells";
  import { count, nodeName, perSecond } from "../lib/format";
  import { getMonitor } from "../overview/monitor.svelte";
  import { colorOf, KINDS, pageOf } from "./kinds";

  const { node, parent, rate }: { node: FlowNode; parent?: FlowNode; rate?: number | null } = $props();
  const { overview } = getMonitor();
  const href = $derived(pageOf(node, parent));
  const host = $derived(overview.data?.cluster && node.node && `on ${nodeName(node.node)}`);
  const label = $derived(KINDS[node.kind === "subscriber" && parent?.kind === "queue" ? "consumer" : node.kind].label);
  const detail = $derived([node.detail, host].filter(Boolean).join(" · "));
</script>

<svelte:element this={href ? "a" : "div"} {href} class={["step", { entry: !parent }]} style:--color={colorOf(node)}>
  <span class="kind">
    <Icon name={KINDS[node.kind].icon} size={14} />
    <small class="grow clip">{label}</small>
    {#if node.protocol}<Value cell={protocol(node.protocol)} />{/if}
  </span>
  <strong class="clip" title={node.name}>{node.name}</strong>
  {#if detail}<small class="clip" title={detail}>{detail}</small>{/if}
  {#if node.inactive}<small class="clip behind" title={node.inactive}>Inactive: {node.inactive}</small>{/if}
  <span class="numbers">
    {#if node.total !== null}<b class="grow">{perSecond(rate)}</b>{/if}
    {#if node.stored !== null}<span class="clip muted" title={count(node.stored)}>
        {count(node.stored)} stored
      </span>{/if}
    {#if node.lag !== null}<span class={["lag", { behind: node.lag !== "0" }]}>lag {count(node.lag)}</span>{/if}
  </span>
</svelte:element>

<style>
  .step {
    display: flex;
    flex-direction: column;

    padding: 9px 12px;
    border: 1px solid color-mix(in srgb, var(--color) 45%, var(--line));
    border-radius: 10px;
    background: var(--surface);
    box-shadow: 0 2px 8px #1018280f;
    color: inherit;
    text-decoration: none;
  }
  .entry,
  [href]:hover {
    border-color: var(--color);
    box-shadow: 0 0 0 4px color-mix(in srgb, var(--color) 16%, transparent);
  }
  .kind {
    display: flex;
    align-items: center;
    gap: 6px;
    margin-bottom: 3px;
    color: var(--color);
  }
  .numbers {
    display: flex;
    gap: 8px;
    margin-top: 3px;
    font-size: 0.75rem;
    font-variant-numeric: tabular-nums;
    white-space: nowrap;
  }
  b {
    min-width: fit-content;
    font-weight: 600;
  }
  .lag {
    color: var(--good);
  }
  .behind {
    color: var(--warning);
    font-weight: 600;
  }
</style>

<script lang="ts">
  import type { Flow } from "../api/data";
  import { colorOf, isAside } from "./kinds";
  import { BOX, layout, pathThrough } from "./layout";
  import Step from "./Step.svelte";

  const { flow, rates }: { flow: Flow; rates: Map<string, number | null> } = $props();
  let viewport = $state<DOMRectReadOnly>();
  let focused = $state<string>();
  const { boxes, curves, boxWidth, width, height } = $derived(layout(flow, viewport?.width ?? 1000));
  const highlighted = $derived(focused && rates.has(focused) ? pathThrough(focused, flow.edges) : undefined);

  const dimmed = (id: string) => highlighted && !highlighted.has(id);
  const via = (id: string) =>
    [...new Set(flow.edges.flatMap((edge) => (edge.to === id && edge.label) || []))].join(", ");
</script>

<div class="viewport scroll" bind:contentRect={viewport}>
  <div class="graph" style:width="{width}px" style:height="{height}px">
    <svg {width} {height} aria-hidden="true">
      {#each curves as { from, to, target, path }, index (index)}
        <g class={{ dimmed: dimmed(from) || dimmed(to) }} style:stroke={colorOf(target)}>
          <path class={["edge", { aside: isAside(target) }]} d={path} />
          {#if rates.get(to) ?? rates.get(from)}<path class="traffic" d={path} />{/if}
        </g>
      {/each}
    </svg>
    <ul aria-label="Flow">
      {#each boxes as { node, parent, x, y } (node.id)}
        {const label = $derived(via(node.id))}
        <li
          data-row
          class={{ dimmed: dimmed(node.id) }}
          style:left="{x}px"
          style:top="{y + BOX.height / 2}px"
          style:width="{boxWidth}px"
          onpointerenter={() => (focused = node.id)}
          onpointerleave={() => (focused = undefined)}
          onfocusin={() => (focused = node.id)}
          onfocusout={() => (focused = undefined)}
        >
          {#if parent}<span class="offscreen">From {parent.name}</span>{/if}
          {#if label}<code class="clip muted" title={label}>{label}</code>{/if}
          <Step {node} {parent} rate={rates.get(node.id)} />
        </li>
      {/each}
    </ul>
  </div>
</div>

<style>
  .viewport {
    display: grid;
    min-height: max(16rem, 100vh - 21rem);
    padding: 40px 24px 28px;
    background: radial-gradient(var(--line) 1px, transparent 1px) 0 0 / 18px 18px var(--page);
  }
  .graph {
    position: relative;
    margin: auto;
  }
  svg,
  li {
    position: absolute;
    overflow: visible;
    fill: none;
  }
  g,
  li {
    transition: opacity 0.15s;
  }
  li {
    translate: 0 -50%;
  }
  code {
    position: absolute;
    inset: auto 4px 100%;
    padding-bottom: 2px;
    font-size: 0.69rem;
  }
  .dimmed {
    opacity: 0.25;
  }
  .edge {
    stroke-width: 2;
    opacity: 0.45;
  }
  .aside {
    stroke-dasharray: 4 4;
  }
  .traffic {
    stroke-width: 5;
    stroke-linecap: round;
    stroke-dasharray: 0 18;
    animation: travel 0.8s linear infinite;
  }
  @keyframes travel {
    to {
      stroke-dashoffset: -18;
    }
  }
</style>

<script lang="ts">
  import { type Cell, parts } from "../lib/cells";
  import { ABSENT } from "../lib/format";

  /** `brief` shortens long texts and lists, for table cells. */
  const { cell, brief = false }: { cell: Cell; brief?: boolean } = $props();
  const all = $derived(parts(cell));
  const shown = $derived(brief ? all.slice(0, 5) : all);
</script>

<span class={["value", { brief }]}>
  {#each shown as { text, href, external, color, code, title }, index (index)}
    <svelte:element
      this={href ? "a" : code ? "code" : "span"}
      {href}
      target={external ? "_blank" : undefined}
      rel={external ? "noreferrer" : undefined}
      class={{ badge: color, clip: brief }}
      style:--color={color}
      title={title ?? (brief && text.length > 24 ? text : undefined)}
    >
      {text}
    </svelte:element>
  {:else}<span class="muted">{ABSENT}</span>{/each}
  {#if shown.length < all.length}<small>+{all.length - shown.length}</small>{/if}
</span>

<style>
  .value {
    display: inline-flex;
    flex-wrap: wrap;
    align-items: center;
    gap: 3px 8px;
    max-width: 100%;
    overflow-wrap: anywhere;
    vertical-align: middle;
  }
  .brief {
    max-width: min(22vw, 30rem);
  }
  [href] {
    font-weight: 500;
  }
  .badge {
    padding: 1px 7px;
    border-radius: 5px;
    background: color-mix(in srgb, var(--color) 13%, transparent);
    color: color-mix(in srgb, var(--color) 65%, var(--text));
    font-size: 0.72rem;
    font-weight: 600;
  }
</style>
